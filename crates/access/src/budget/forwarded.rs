//! Reserves memory for another broker's response to a forwarded call, as soon as the response
//! announces its length and before its body is received. A long poll holds no response memory while
//! it waits.
//!
//! The reservation cannot wait, because HTTP/2 would go on buffering the body meanwhile.

use super::reserving_body::{Chunk, ReservingBody};
use super::response::dropped_response;
use super::{CallBudget, Charge};
use crate::guard::{AccessControl, CallContext};
use bytes::Bytes;
use danube_core::Fault;
use danube_wire::connect::Channel;
use danube_wire::unary::{Client, Outgoing};
use futures::future::BoxFuture;
use std::sync::{Arc, OnceLock};
use tonic::body::Body;
use tonic::codegen::http;
use tonic::{Request, Response, Status};
use tower::util::MapResponse;

/// The memory for the response to one forwarded call.
pub struct ForwardBudget {
    budget: CallBudget,
    /// The number of response bytes for which the caller has already reserved memory.
    reserved_len: usize,
    memory: OnceLock<Charge>,
}

impl ForwardBudget {
    /// Returns the budget of the call with `context`, or `None` for a call from inside the process.
    pub fn of(access: &AccessControl, context: &CallContext) -> Option<ForwardBudget> {
        let budget = CallBudget::of(access, context).ok()?;
        let reserved_len = context.reserved_response_len;
        Some(ForwardBudget { budget, reserved_len, memory: OnceLock::new() })
    }

    /// Forwards `request` to the RPC `path`. The response may have up to `len_max` bytes, and
    /// counts against the caller's budget until it is dropped.
    ///
    /// # Errors
    /// That of the call, or `UNAVAILABLE` if the caller is well beyond its share.
    pub fn forward(
        self,
        channel: Channel,
        path: &'static str,
        request: Request<Box<dyn Outgoing>>,
        len_max: usize,
    ) -> BoxFuture<'static, Result<Response<Bytes>, Status>> {
        let budget = Arc::new(self);
        let for_body = Arc::clone(&budget);
        let channel = MapResponse::new(channel, move |response: http::Response<_>| {
            response.map(|body| reserving(Body::new(body), Arc::clone(&for_body)))
        });
        let mut client = Client::new(channel).max_decoding_message_size(len_max);
        Box::pin(async move {
            let response = client.forward(path, request).await?;
            if budget.memory.get().is_none() {
                return Ok(response);
            }
            Ok(response.map(|bytes| Bytes::from_owner(CountedResponse { bytes, _budget: budget })))
        })
    }

    fn reserve(&self, len: usize) -> Result<(), Fault> {
        let missing = len.saturating_sub(self.reserved_len);
        if missing == 0 || self.memory.get().is_some() {
            return Ok(());
        }
        let memory = match self.budget.take_allowance(missing) {
            Some(allowance) => allowance,
            None => Charge::Pool(self.budget.identity.responses.try_overdraw(missing as u64)?),
        };
        self.memory.get_or_init(|| memory);
        Ok(())
    }
}

struct CountedResponse {
    bytes: Bytes,
    _budget: Arc<ForwardBudget>,
}

impl AsRef<[u8]> for CountedResponse {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Returns a response body that fails at its first chunk if there is no memory for the rest.
fn reserving(body: Body, budget: Arc<ForwardBudget>) -> Body {
    Body::new(ReservingBody::new(body, move |chunk: Chunk| {
        budget.reserve(chunk.announced_len).map_err(|fault| dropped_response(&fault))
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::{Identity, Peer};
    use crate::shares::{Holder, Resource, SharedLimits, Shares};
    use axum::body::HttpBody;
    use danube_wire::status::from_status;
    use std::pin::Pin;
    use std::task::{Context, Poll, Waker};

    const MIB: usize = 1 << 20;

    /// Receives only the prefix of a response of 4 MiB.
    fn announce(shares: &Shares, reserved_len: usize) -> Result<Body, Status> {
        let peer = Peer::new("10.0.0.7:4711".parse().unwrap(), None, false, Vec::new());
        let identity = Identity::new(shares, Holder::Network(peer.address().ip()), None);
        let budget = CallBudget { peer, identity: Arc::new(identity) };
        let budget = ForwardBudget { budget, reserved_len, memory: OnceLock::new() };
        let prefix = [&[0][..], &(4 * MIB as u32 - 5).to_be_bytes()].concat();
        let prefix = Body::new(axum::body::Body::from(prefix));
        let mut body = reserving(prefix, Arc::new(budget));
        let frame = Pin::new(&mut body).poll_frame(&mut Context::from_waker(Waker::noop()));
        let Poll::Ready(Some(frame)) = frame else { panic!("the prefix is ready") };
        frame.map(|_| body)
    }

    #[test]
    fn a_response_counts_or_is_refused_before_its_body_arrives() {
        let mut limits = SharedLimits::default();
        limits.set(Resource::ResponseBytes, 8 * MIB as u64);
        let shares = Shares::new(&limits);
        let used = || shares.pool(Resource::ResponseBytes).status().used as usize;
        let whole = announce(&shares, 0).unwrap();
        assert_eq!(used(), 4 * MIB);
        let partly_reserved = announce(&shares, MIB).unwrap();
        assert_eq!(used(), 7 * MIB);
        let refusal = from_status(&announce(&shares, 0).err().unwrap());
        assert!(crate::budget::is_dropped_response(&refusal), "{refusal}");
        assert!(refusal.message.contains("limits.response_bytes"), "{refusal}");
        assert!(announce(&shares, 4 * MIB).is_ok());
        drop((whole, partly_reserved));
        assert_eq!(used(), 0);
    }
}
