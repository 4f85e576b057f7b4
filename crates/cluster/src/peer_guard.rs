//! Admits only brokers to the peer service, within the budget for peer requests, and records other
//! callers in the audit log.

use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use axum::response::IntoResponse;
use danube_broker_access::budget::{PeerBudget, PeerPort};
use danube_broker_access::{AccessControl, BrokerAuth, guard};
use danube_core::Fault;
use danube_wire::peer::PEER_MESSAGE_LEN_MAX;
use danube_wire::peer::peer_server::{Peer, PeerServer, SERVICE_NAME};
use danube_wire::status::to_status;
use std::sync::{Arc, OnceLock, Weak};
use tonic::body::Body;

/// Authenticates the callers of the peer service. Cheap to clone.
#[derive(Clone)]
pub struct PeerGuard {
    auth: Arc<BrokerAuth>,
    budget: PeerBudget,
    /// Provides the audit log. Unset until the catalog is open, because the Raft port is served
    /// before there is an audit log.
    access: Arc<OnceLock<Weak<AccessControl>>>,
}

impl PeerGuard {
    pub fn new(auth: Arc<BrokerAuth>, budget: PeerBudget) -> PeerGuard {
        PeerGuard { auth, budget, access: Arc::default() }
    }

    pub fn budget(&self) -> &PeerBudget {
        &self.budget
    }

    /// Records rejected callers in the audit log of `access` from now on.
    pub fn audit_to(&self, access: &Arc<AccessControl>) {
        self.access.get_or_init(|| Arc::downgrade(access));
    }

    /// Returns the routes of `service` behind this guard.
    pub(crate) fn protect(self, port: PeerPort, service: impl Peer) -> axum::Router {
        let server = PeerServer::new(service).max_decoding_message_size(PEER_MESSAGE_LEN_MAX);
        let check = from_fn(move |request: Request, next: Next| {
            let admitted = self.admit(&request);
            let budget = self.budget.clone();
            async move {
                let served = match admitted {
                    Ok(()) => budget.serve(port, request, |request| next.run(request)).await,
                    Err(fault) => Err(fault),
                };
                served.unwrap_or_else(|fault| to_status(&fault).into_http::<Body>().into_response())
            }
        });
        axum::Router::new()
            .route_service(&format!("/{SERVICE_NAME}/{{method}}"), server)
            .route_layer(check)
    }

    fn admit(&self, request: &Request) -> Result<(), Fault> {
        let peer = request.extensions().get();
        self.auth.admit(request.headers(), peer).inspect_err(|fault| {
            if let Some(access) = self.access.get().and_then(Weak::upgrade) {
                guard::audit_rejected_peer(&access, request.uri().path(), peer, fault);
            }
        })
    }
}
