//! Counts the memory of requests and responses against their caller's shares, on every protocol.
//!
//! Small calls use their connection's *allowance*, a fixed amount of memory outside the shared
//! pools. Other calls use the pools `RequestBytes` and `ResponseBytes`.
//!
//! Invariant: a request holds more than its connection's allowance only after it has been
//! authorized by its URL and headers.

mod forwarded;
mod grpc;
mod message_stream;
mod pages;
mod peers;
mod request;
mod reserving_body;
mod response;
mod response_stream;

pub use forwarded::ForwardBudget;
pub use grpc::limit_grpc;
pub use pages::limit_pages;
pub use peers::{PeerAccount, PeerBudget, PeerPort};
pub use request::{BodyError, RequestBody};
pub use response::{Reservation, Unread, is_dropped_response};
pub use response_stream::DeliveryGate;

use crate::guard::{AccessControl, CallContext, bearer_token};
use crate::peer::{Identity, Peer};
use crate::shares::{Account, Holder, Permit, Resource};
use axum::body::HttpBody as _;
use axum::extract::Request;
use axum::http::Version;
use danube_core::Fault;
use std::sync::Arc;

/// The memory that a call takes apart from its body: its task, headers and HTTP/2 stream.
const CALL_LEN: usize = 4 << 10;
/// The memory of an idle stream: its tasks, its headers and its buffers at their first size.
const STREAM_LEN: u64 = 32 << 10;

/// One call's access to the broker's memory.
#[derive(Clone)]
pub struct CallBudget {
    peer: Peer,
    identity: Arc<Identity>,
}

impl CallBudget {
    /// Returns the budget of a call that carries `token`.
    pub fn new(access: &AccessControl, peer: &Peer, token: Option<&str>) -> CallBudget {
        CallBudget { peer: peer.clone(), identity: access.identity(peer, token) }
    }

    /// Returns the budget of the call with `context`.
    ///
    /// # Errors
    /// `Internal` for a call from inside the process, which has none.
    pub fn of(access: &AccessControl, context: &CallContext) -> Result<CallBudget, Fault> {
        let peer = context.peer.as_ref();
        let peer = peer.ok_or_else(|| Fault::internal("the request has no connection"))?;
        Ok(CallBudget::new(access, peer, bearer_token(&context.headers)))
    }

    pub fn holder(&self) -> &Holder {
        &self.identity.holder
    }

    /// Takes the memory that a stream has for as long as it is open.
    ///
    /// # Errors
    /// `Exhausted`, with the name of the setting.
    pub fn open_stream(&self, access: &AccessControl) -> Result<Permit, Fault> {
        access.shares().try_take(Resource::ConnectionBytes, self.holder(), STREAM_LEN)
    }

    /// Like [`open_stream`](Self::open_stream), for server-sent events. They are encoded for each
    /// reader, so the connection takes no more of them than its client is about to read.
    ///
    /// # Errors
    /// `Exhausted`, with the name of the setting.
    pub fn open_event_stream(&self, access: &AccessControl) -> Result<Permit, Fault> {
        self.peer.limit_unsent();
        self.open_stream(access)
    }

    /// Charges the memory of an HTTP/2 request that announces no body, until the result is dropped.
    /// Other requests are charged with their body, or are alone on their HTTP/1 connection.
    ///
    /// # Errors
    /// `Exhausted`, with the name of the setting.
    pub fn count_head(&self, request: &Request) -> Result<RequestHead, Fault> {
        let is_uncounted =
            request.version() >= Version::HTTP_2 && request.body().size_hint().lower() == 0;
        let memory = is_uncounted.then(|| self.take(&self.identity.requests, CALL_LEN));
        Ok(RequestHead { _memory: memory.transpose()? })
    }

    /// Charges the memory of one of several concurrent calls that a request makes, until the result
    /// is dropped. The request must already be authorized by its URL and headers.
    ///
    /// # Errors
    /// `Exhausted`, with the name of the setting.
    pub fn count_part(&self) -> Result<RequestHead, Fault> {
        Ok(RequestHead { _memory: Some(self.take(&self.identity.requests, CALL_LEN)?) })
    }

    /// Lets an administrative call use the memory reserved for operators, if its caller administers
    /// the cluster.
    fn for_administration(self, access: &AccessControl) -> CallBudget {
        if !access.is_administrator(self.identity.claims.as_ref()) {
            return self;
        }
        self.charged_to(access, Holder::Operator)
    }

    fn charged_to(self, access: &AccessControl, holder: Holder) -> CallBudget {
        let identity = Identity::new(access.shares(), holder, self.identity.claims.clone());
        CallBudget { identity: Arc::new(identity), ..self }
    }

    fn take_allowance(&self, len: usize) -> Option<Charge> {
        let len = len as u64;
        let is_taken = self.peer.memory().take_allowance(len);
        is_taken.then(|| Charge::Allowance(Allowance { peer: self.peer.clone(), len }))
    }

    /// Takes `len` bytes from the connection's allowance, or else from `account`.
    fn take(&self, account: &Account, len: usize) -> Result<Charge, Fault> {
        match self.take_allowance(len) {
            Some(charge) => Ok(charge),
            None => account.try_take(len as u64).map(Charge::Pool),
        }
    }
}

/// Refuses a call that would lease messages, if unread responses almost fill its caller's share of
/// memory. A response that does not fit is dropped, and its leases would expire unused.
///
/// # Errors
/// `Exhausted`, with the name of the setting.
pub fn check_room_for_response(access: &AccessControl, context: &CallContext) -> Result<(), Fault> {
    // The response to a forwarded call is buffered at the forwarding broker, not here.
    if context.peer.is_none() || context.is_forwarded() {
        return Ok(());
    }
    CallBudget::of(access, context)?.identity.responses.check_headroom()
}

/// The memory of a request apart from its body.
pub struct RequestHead {
    _memory: Option<Charge>,
}

/// Memory that is counted until this value is dropped.
enum Charge {
    Allowance(Allowance),
    Pool(Permit),
}

impl Charge {
    fn amount(&self) -> usize {
        let amount = match self {
            Charge::Allowance(allowance) => allowance.len,
            Charge::Pool(permit) => permit.amount(),
        };
        amount as usize
    }
}

/// Bytes taken from the fixed amount that a connection may use outside the shared pools.
struct Allowance {
    peer: Peer,
    len: u64,
}

impl Allowance {
    fn try_grow(&mut self, len: u64) -> bool {
        let is_taken = self.peer.memory().take_allowance(len);
        if is_taken {
            self.len += len;
        }
        is_taken
    }
}

impl Drop for Allowance {
    fn drop(&mut self) {
        self.peer.memory().return_allowance(self.len);
    }
}
