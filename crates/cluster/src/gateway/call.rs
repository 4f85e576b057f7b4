//! A unary call as the gateway sees it, without its request and reply types.

use super::{forwarded_metadata, repeat};
use danube_broker_access::guard::{AuthorizableRequest, CallContext};
use danube_core::Fault;
use danube_wire::peer::not_here;
use danube_wire::status::to_status;
use danube_wire::unary::Outgoing;
use futures::future::BoxFuture;
use tonic::{Request, Status};

/// A request that can be sent to another broker.
pub trait RoutedRequest: AuthorizableRequest {
    /// Returns the request as the Protobuf message of its RPC.
    fn to_wire(&self) -> Box<dyn Outgoing>;

    /// Returns whether it does no harm if the RPC `method` runs twice with this request.
    fn is_idempotent(&self, method: &str) -> bool {
        repeat::is_idempotent(method)
    }
}

impl<R: AuthorizableRequest + Outgoing + Clone + 'static> RoutedRequest for R {
    fn to_wire(&self) -> Box<dyn Outgoing> {
        Box::new(self.clone())
    }
}

/// A request with its handler on this broker.
pub trait LocalCall: Send {
    fn request(&self) -> &dyn RoutedRequest;

    /// Authorizes the request, runs the handler and stores the reply in `self`. It may be called
    /// more than once.
    fn run(&mut self) -> BoxFuture<'_, Result<(), Fault>>;
}

/// Why a routed call has failed.
#[derive(Debug)]
pub struct CallError {
    pub fault: Fault,
    /// Whether the call was forwarded to this broker although it does not serve the topic. The
    /// forwarding broker then waits for the topic's owner.
    pub is_misrouted: bool,
}

impl From<Fault> for CallError {
    fn from(fault: Fault) -> CallError {
        CallError { fault, is_misrouted: false }
    }
}

impl From<CallError> for Fault {
    fn from(error: CallError) -> Fault {
        error.fault
    }
}

impl From<CallError> for Status {
    fn from(error: CallError) -> Status {
        let mut status = to_status(&error.fault);
        if error.is_misrouted {
            not_here(status.metadata_mut());
        }
        status
    }
}

/// Builds the gRPC request with which another broker handles a call for its client.
pub(super) fn forwarded(
    context: &CallContext,
    message: Box<dyn Outgoing>,
) -> Request<Box<dyn Outgoing>> {
    let mut request = Request::new(message);
    *request.metadata_mut() = forwarded_metadata(context);
    request
}
