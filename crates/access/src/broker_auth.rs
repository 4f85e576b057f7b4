//! Authenticates calls that claim to come from another broker of the cluster.

use crate::peer::Peer;
use axum::http::HeaderMap;
use danube_broker_telemetry::Clock;
use danube_core::{Fault, FaultKind};
use danube_keys::{BrokerTrust, NoBroker};
use danube_wire::peer::HANDED_ON;

/// Verifies the certificate and introduction of another broker. Without authentication in the
/// cluster, it accepts every caller.
pub struct BrokerAuth(Option<BrokerTrust>);

impl BrokerAuth {
    pub fn new(trust: Option<BrokerTrust>) -> BrokerAuth {
        BrokerAuth(trust)
    }

    /// Whether a broker of this cluster makes a call. That is found out once for a connection.
    ///
    /// # Errors
    /// `Unauthenticated`, with what is wrong.
    pub fn admit(&self, headers: &HeaderMap, peer: Option<&Peer>) -> Result<(), Fault> {
        let Some(trust) = &self.0 else { return Ok(()) };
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
