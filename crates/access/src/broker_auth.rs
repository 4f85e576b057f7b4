//! Authenticates calls that claim to come from another broker of the cluster.

use crate::peer::Peer;
use axum::http::HeaderMap;
use danube_broker_telemetry::Clock;
use danube_core::{Fault, FaultKind};
use danube_keys::{CertificateError, PeerAuthError, TlsServer};
use danube_wire::peer::FORWARDED;

/// Verifies the TLS certificate and the identity header of another broker. If the cluster has no
/// authentication, accepts every caller.
pub struct BrokerAuth(Option<TlsServer>);

impl BrokerAuth {
    pub fn new(tls: Option<TlsServer>) -> BrokerAuth {
        BrokerAuth(tls)
    }

    /// Checks that the caller is a broker of this cluster. Success is cached for the connection.
    ///
    /// # Errors
    /// `Unauthenticated`, with the reason.
    pub fn admit(&self, headers: &HeaderMap, peer: Option<&Peer>) -> Result<(), Fault> {
        let Some(tls) = &self.0 else {
            if let Some(peer) = peer {
                peer.establish_as_broker();
            }
            return Ok(());
        };
        let peer = peer.ok_or_else(|| not_a_broker(PeerAuthError::NoCertificate))?;
        if peer.is_broker() {
            // Try again to give the connection a slot that is safe from eviction. None may have
            // been free when the other broker first called.
            peer.establish_as_broker();
        } else {
            let header =
                headers.get(FORWARDED).and_then(|header| header.to_str().ok()).unwrap_or_default();
            let credentials = tls.credentials();
            let Some(trust) = &credentials.trust else {
                return Err(not_a_broker(CertificateError::UntrustedIssuer.into()));
            };
            let now = Clock::credential_time();
            trust.check(peer.certificates(), header, now).map_err(not_a_broker)?;
            peer.authenticate_as_broker();
        }
        Ok(())
    }
}

/// Builds the `Unauthenticated` error for a caller that falsely claims to be a broker.
pub(crate) fn not_a_broker(why: PeerAuthError) -> Fault {
    Fault::new(
        FaultKind::Unauthenticated,
        format!("the caller is not a broker of this cluster: {why}"),
    )
}
