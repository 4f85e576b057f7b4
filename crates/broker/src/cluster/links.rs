//! Connections between brokers: how this one makes them, and whom it takes for a broker.
//!
//! What this leaves to others: what a certificate and an introduction must be (`danube_keys::BrokerTrust`).
//!
//! Law: in a secured cluster both ends show the certificate that they have at that moment.

use crate::clock::Clock;
use crate::options::{BrokerOptions, ClusterOptions};
use crate::peer::Peer;
use axum::http::HeaderMap;
use danube_core::{Fault, FaultKind};
use danube_keys::{BrokerTrust, Certificate, NoBroker, TlsServer};
use danube_wire::connect::{Channel, ConnectError, Connector, Credentials};
use danube_wire::peer::HANDED_ON;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// How long another broker may take to accept a connection: it is near, or away.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How often an idle connection to another broker is probed.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// One connection to each address of another broker.
pub(crate) struct Links {
    connector: Connector,
    secured: Option<(TlsServer, BrokerTrust)>,
    made: Mutex<HashMap<String, Link>>,
}

/// A channel connects again by itself, but always with the certificate that it was made with.
struct Link {
    channel: Channel,
    shown: Option<Arc<Certificate>>,
}

impl Links {
    /// # Errors
    /// A sentence: the others would not take this broker for one.
    pub(crate) fn new(options: &BrokerOptions, cluster: &ClusterOptions) -> Result<Links, String> {
        let security = &options.security;
        let host = super::advertised_host(options).map_or_else(
            || cluster.raft_addr.ip().to_string(),
            |host| host.trim_matches(['[', ']']).to_owned(),
        );
        let (credentials, introduction, secured) = match (&security.tls, &security.tokens, &security.authority) {
            (None, None, _) => (Credentials::default(), host, None),
            (Some(tls), Some(key), Some(path)) => {
                let unreadable = |why: String| format!("cannot read {}: {why}", path.display());
                let ca = std::fs::read(path).map_err(|error| unreadable(error.to_string()))?;
                let trust = BrokerTrust::new(&ca, key.clone()).map_err(|error| unreadable(error.to_string()))?;
                trust.check_own(&tls.shown(), &host, Clock::wall()).map_err(|why| {
                    format!("other brokers would not take this one for `{host}`: {why}; give it another (--tls-cert)")
                })?;
                let credentials = Credentials { tls: true, ca: Some(ca), ..Credentials::default() };
                (credentials, trust.introduction(&host), Some((tls.clone(), trust)))
            }
            _ => return Err("brokers of a secured cluster know each other by their authority; name it with --ca-cert".to_owned()),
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
        Ok(Links { connector, secured, made: Mutex::default() })
    }

    /// The way to `address`. It is served by the runtime that asks for it first.
    pub(super) async fn to(&self, address: &str) -> Result<Channel, ConnectError> {
        let shown = self.secured.as_ref().map(|(tls, _)| tls.shown());
        let is_current =
            |link: &&Link| link.shown.as_ref().map(Arc::as_ptr) == shown.as_ref().map(Arc::as_ptr);
        if let Some(link) = self.made.lock().get(address).filter(is_current) {
            return Ok(link.channel.clone());
        }
        let mut connector = self.connector.clone();
        connector.credentials.identity = shown.as_deref().map(Certificate::identity);
        let channel = connector.connect(address).await?;
        self.made.lock().insert(address.to_owned(), Link { channel: channel.clone(), shown });
        Ok(channel)
    }

    /// Whether a broker of this cluster makes a call. That is found out once for a connection.
    ///
    /// # Errors
    /// `Unauthenticated`, with what is wrong.
    pub(crate) fn admit(&self, headers: &HeaderMap, peer: Option<&Peer>) -> Result<(), Fault> {
        let Some((_, trust)) = &self.secured else { return Ok(()) };
        let peer = peer.ok_or_else(|| no_broker(NoBroker::NoCertificate))?;
        if !peer.is_broker() {
            let said =
                headers.get(HANDED_ON).and_then(|said| said.to_str().ok()).unwrap_or_default();
            trust.check(peer.certificates(), said, Clock::wall()).map_err(no_broker)?;
            peer.calls_as_broker();
        }
        Ok(())
    }
}

/// The refusal of who calls as a broker and is none.
pub(crate) fn no_broker(why: NoBroker) -> Fault {
    Fault::new(
        FaultKind::Unauthenticated,
        format!("the caller is no broker of this cluster: {why}"),
    )
}
