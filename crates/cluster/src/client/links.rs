//! Opens and caches connections to other brokers. `danube-keys` defines how brokers authenticate
//! each other.
//!
//! Invariant: in a secured cluster both ends present their current certificate, also after a
//! rotation.

use danube_broker_access::{BrokerAuth, SecurityOptions};
use danube_broker_telemetry::Clock;
use danube_keys::{BrokerTrust, Certificate, TlsServer};
use danube_wire::connect::peer::PeerConnectError;
use danube_wire::connect::{Channel, Connector, Credentials};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// Timeout for connecting to another broker. Short, because the brokers of a cluster are on a
/// nearby network.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between keep-alive pings on an idle connection to another broker.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// A connection pool with one gRPC channel per peer address.
pub struct PeerConnections {
    connector: Connector,
    /// Provides the client certificate in a secured cluster.
    tls: Option<TlsServer>,
    auth: Arc<BrokerAuth>,
    channels: Mutex<HashMap<String, CachedChannel>>,
}

/// A cached channel and its client certificate. A channel reconnects with the certificate it was
/// created with, so it must be replaced after a rotation.
struct CachedChannel {
    channel: Channel,
    certificate: Option<Arc<Certificate>>,
}

impl PeerConnections {
    /// Creates an empty connection pool for the broker that is advertised as `host`.
    ///
    /// # Errors
    /// A message for the operator if other brokers could not authenticate this one with these
    /// settings.
    pub fn new(security: &SecurityOptions, host: String) -> Result<PeerConnections, String> {
        let (credentials, introduction, secured) = match (
            &security.tls,
            &security.tokens,
            &security.authority,
        ) {
            (None, None, _) => (Credentials::default(), host, None),
            (Some(tls), Some(key), Some(path)) => {
                let unreadable = |why: String| format!("cannot read {}: {why}", path.display());
                let ca = std::fs::read(path).map_err(|error| unreadable(error.to_string()))?;
                let trust = BrokerTrust::new(&ca, key.clone())
                    .map_err(|error| unreadable(error.to_string()))?;
                trust.check_own(&tls.certificate(), &host, Clock::wall()).map_err(|why| {
                    format!(
                        "other brokers would reject this broker's certificate for `{host}`: \
                         {why}; use another certificate (--tls-cert)"
                    )
                })?;
                let credentials = Credentials { tls: true, ca: Some(ca), ..Credentials::default() };
                (credentials, trust.peer_credential(&host), Some((tls.clone(), trust)))
            }
            _ => return Err(
                "brokers of a secured cluster need a CA certificate to verify each other; set it \
                 with --ca-cert"
                    .to_owned(),
            ),
        };
        let introduction = Some(
            introduction.parse().map(Arc::new).map_err(|_| "--advertised-addr names no host")?,
        );
        let connector = Connector {
            client: "danube-broker",
            credentials,
            connect_timeout: CONNECT_TIMEOUT,
            keep_alive: KEEP_ALIVE,
            introduction,
        };
        let (tls, trust) = secured.unzip();
        Ok(PeerConnections {
            connector,
            tls,
            auth: Arc::new(BrokerAuth::new(trust)),
            channels: Mutex::default(),
        })
    }

    /// Returns the authenticator for incoming calls from other brokers.
    pub fn auth(&self) -> &Arc<BrokerAuth> {
        &self.auth
    }

    /// Returns an empty pool with the same settings.
    pub(crate) fn separate_pool(&self) -> PeerConnections {
        let (connector, tls, auth) =
            (self.connector.clone(), self.tls.clone(), Arc::clone(&self.auth));
        PeerConnections { connector, tls, auth, channels: Mutex::default() }
    }

    /// Returns the channel to `address`, if there is one with the current certificate.
    pub(crate) fn cached(&self, address: &str) -> Option<Channel> {
        let certificate = self.tls.as_ref().map(TlsServer::certificate);
        let is_current = |cached: &&CachedChannel| {
            cached.certificate.as_ref().map(Arc::as_ptr) == certificate.as_ref().map(Arc::as_ptr)
        };
        self.channels.lock().get(address).filter(is_current).map(|cached| cached.channel.clone())
    }

    /// Returns the channel to `address`, connecting if necessary. The channel runs on the tokio
    /// runtime of the first caller.
    pub(crate) async fn channel_to(&self, address: &str) -> Result<Channel, PeerConnectError> {
        if let Some(channel) = self.cached(address) {
            return Ok(channel);
        }
        let certificate = self.tls.as_ref().map(TlsServer::certificate);
        let mut connector = self.connector.clone();
        connector.credentials.identity = certificate.as_deref().map(Certificate::identity);
        let channel = connector.connect_to_peer(address).await?;
        self.channels
            .lock()
            .insert(address.to_owned(), CachedChannel { channel: channel.clone(), certificate });
        Ok(channel)
    }
}
