//! Opens and caches connections to other brokers. `danube-keys` defines how brokers authenticate
//! each other.
//!
//! Invariant: in a secured cluster both ends present their current certificate and trust the
//! current CAs, also after a reload.

use super::dialer::{Dialer, Path};
use super::replica_streams::ReplicaStreams;
use super::routes::Routes;
use danube_broker_access::{BrokerAuth, SecurityOptions};
use danube_keys::{TlsCredentials, TlsServer};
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

/// A channel reconnects with the credentials and on the path that it was created with, so it must
/// be replaced when either changes.
struct CachedChannel {
    channel: Channel,
    replica_streams: Arc<ReplicaStreams>,
    credentials: Option<Arc<TlsCredentials>>,
    path: Arc<Path>,
}

impl PeerConnections {
    /// Creates an empty connection pool for the broker that is advertised as `host`.
    ///
    /// # Errors
    /// A message for the operator if other brokers could not authenticate this one with these
    /// settings.
    pub fn new(security: &SecurityOptions, host: String) -> Result<PeerConnections, String> {
        let tls = security.tls.clone();
        let introduction = if tls.is_none() && security.tokens.is_none() {
            host
        } else {
            let credentials = tls.as_ref().map(TlsServer::credentials);
            let trust = credentials.as_ref().and_then(|current| current.trust.as_ref()).ok_or(
                "brokers of a secured cluster need a CA certificate to verify each other; set it \
                 with --ca-cert",
            )?;
            trust.peer_credential(&host)
        };
        let introduction = Some(
            introduction.parse().map(Arc::new).map_err(|_| "--advertised-addr names no host")?,
        );
        let connector = Connector {
            client: "danube-broker",
            credentials: Credentials { tls: tls.is_some(), ..Credentials::default() },
            connect_timeout: CONNECT_TIMEOUT,
            keep_alive: KEEP_ALIVE,
            introduction,
        };
        Ok(PeerConnections {
            dialer: Arc::new(Dialer { connector, tls: tls.clone() }),
            routes: Arc::default(),
            ping_timeout: None,
            auth: Arc::new(BrokerAuth::new(tls)),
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

    /// Returns the channel to `address`, if there is one with the current credentials and path.
    pub(crate) fn cached(&self, address: &str) -> Option<Channel> {
        self.with_cached(address, |cached| cached.channel.clone())
    }

    /// Returns the replication streams on the [cached](Self::cached) channel to `address`.
    pub(crate) fn replica_streams(&self, address: &str) -> Option<Arc<ReplicaStreams>> {
        self.with_cached(address, |cached| Arc::clone(&cached.replica_streams))
    }

    fn with_cached<T>(&self, address: &str, read: impl FnOnce(&CachedChannel) -> T) -> Option<T> {
        let credentials = self.dialer.credentials();
        let path = self.routes.path(address);
        let is_current = |cached: &&CachedChannel| {
            cached.credentials.as_ref().map(Arc::as_ptr) == credentials.as_ref().map(Arc::as_ptr)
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
        let credentials = self.dialer.credentials();
        let path = self.routes.path(address);
        let channel = self.dialer.connect(address, &path, self.ping_timeout).await?;
        let replica_streams = Arc::new(ReplicaStreams::new(channel.clone()));
        let cached = CachedChannel { channel: channel.clone(), replica_streams, credentials, path };
        self.channels.lock().insert(address.to_owned(), cached);
        Ok(channel)
    }
}
