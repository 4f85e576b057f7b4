//! Opens and caches connections to other brokers. `danube-keys` defines how brokers authenticate
//! each other.
//!
//! Invariant: in a secured cluster both ends present their current certificate, also after a
//! rotation.

use super::dialer::{Dialer, Path};
use super::replica_streams::ReplicaStreams;
use super::routes::Routes;
use danube_broker_access::{BrokerAuth, SecurityOptions};
use danube_broker_telemetry::Clock;
use danube_keys::{BrokerTrust, Certificate};
use danube_meta::MemberAddresses;
use danube_wire::connect::peer::PeerConnectError;
use danube_wire::connect::{Channel, Connector, Credentials};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;

/// Timeout for connecting to another broker, and for the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// Interval between keep-alive pings on an idle connection to another broker.
const KEEP_ALIVE: Duration = Duration::from_secs(5);
/// How long a connection for large messages may take to answer a ping, which queues behind them.
const BULK_PING_TIMEOUT: Duration = Duration::from_mins(2);

/// A connection pool with one gRPC channel per peer address.
pub struct PeerConnections {
    dialer: Arc<Dialer>,
    routes: Arc<Routes>,
    ping_timeout: Option<Duration>,
    auth: Arc<BrokerAuth>,
    channels: Mutex<HashMap<String, CachedChannel>>,
}

/// A channel reconnects with the certificate and on the path that it was created with, so it must
/// be replaced when either changes.
struct CachedChannel {
    channel: Channel,
    replica_streams: Arc<ReplicaStreams>,
    certificate: Option<Arc<Certificate>>,
    path: Arc<Path>,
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
            dialer: Arc::new(Dialer { connector, tls }),
            routes: Arc::default(),
            ping_timeout: None,
            auth: Arc::new(BrokerAuth::new(trust)),
            channels: Mutex::default(),
        })
    }

    /// Returns the authenticator for incoming calls from other brokers.
    pub fn auth(&self) -> &Arc<BrokerAuth> {
        &self.auth
    }

    pub(crate) fn routes(&self) -> &Routes {
        &self.routes
    }

    /// Checks that this broker may relay a connection to `address`.
    pub(crate) async fn check_relay_target(&self, address: &str) -> Result<(), Status> {
        self.routes.check_relay_target(&self.dialer, address).await
    }

    /// Monitors the links to the brokers that `members` returns, for this pool and its copies.
    pub(crate) async fn monitor(&self, members: impl Fn() -> Vec<MemberAddresses>) -> Infallible {
        Arc::clone(&self.routes).run(Arc::clone(&self.dialer), members).await
    }

    /// Returns an empty pool with the same settings and routes.
    pub(crate) fn separate_pool(&self) -> PeerConnections {
        PeerConnections {
            dialer: Arc::clone(&self.dialer),
            routes: Arc::clone(&self.routes),
            ping_timeout: None,
            auth: Arc::clone(&self.auth),
            channels: Mutex::default(),
        }
    }

    /// Returns an empty pool for messages that can fill a slow link for a long time.
    pub(crate) fn bulk_pool(&self) -> PeerConnections {
        PeerConnections { ping_timeout: Some(BULK_PING_TIMEOUT), ..self.separate_pool() }
    }

    /// Returns the channel to `address`, if there is one with the current certificate and path.
    pub(crate) fn cached(&self, address: &str) -> Option<Channel> {
        self.with_cached(address, |cached| cached.channel.clone())
    }

    /// Returns the replication streams on the [cached](Self::cached) channel to `address`.
    pub(crate) fn replica_streams(&self, address: &str) -> Option<Arc<ReplicaStreams>> {
        self.with_cached(address, |cached| Arc::clone(&cached.replica_streams))
    }

    fn with_cached<T>(&self, address: &str, read: impl FnOnce(&CachedChannel) -> T) -> Option<T> {
        let certificate = self.dialer.certificate();
        let path = self.routes.path(address);
        let is_current = |cached: &&CachedChannel| {
            cached.certificate.as_ref().map(Arc::as_ptr) == certificate.as_ref().map(Arc::as_ptr)
                && Arc::ptr_eq(&cached.path, &path)
        };
        self.channels.lock().get(address).filter(is_current).map(read)
    }

    /// Returns the channel to `address`, connecting if necessary. The channel runs on the tokio
    /// runtime of the first caller.
    pub(crate) async fn channel_to(&self, address: &str) -> Result<Channel, PeerConnectError> {
        if let Some(channel) = self.cached(address) {
            return Ok(channel);
        }
        let certificate = self.dialer.certificate();
        let path = self.routes.path(address);
        let channel = self.dialer.connect(address, &path, self.ping_timeout).await?;
        let replica_streams = Arc::new(ReplicaStreams::new(channel.clone()));
        let cached = CachedChannel { channel: channel.clone(), replica_streams, certificate, path };
        self.channels.lock().insert(address.to_owned(), cached);
        Ok(channel)
    }
}
