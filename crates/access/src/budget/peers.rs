//! Counts the connections and calls of other brokers against one budget.
//!
//! A call's memory charge never shrinks, so a busy stream does not take the pool's lock for each
//! message.
//!
//! Invariant: clients cannot use up the memory that Raft needs. The peer calls that they cause
//! count against the share of a broker or a namespace, and only the Raft port may use the reserved
//! part of the pool.

use super::reserving_body::{Chunk, ReservingBody};
use super::response_stream::count_chunks;
use super::{CALL_LEN, STREAM_LEN};
use crate::peer::Peer;
use crate::shares::{Account, Holder, Permit, Pool, Resource, SharedLimits};
use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use danube_core::Fault;
use parking_lot::Mutex;
use std::sync::Arc;

/// The memory budget for requests from all other brokers, as a multiple of `limits.request_bytes`.
/// Each client is limited to a share of that setting, so its forwarded requests can use only a
/// small part of the forwarding broker's budget.
const REQUEST_BYTES_FACTOR: u64 = 24;
const PEER_BYTES_MIN: u64 = 48 << 20;
/// The memory that Raft traffic may use even if the budget for peers is smaller. Lowering
/// `limits.request_bytes` does not reduce what Raft needs for connections, entries and segment
/// transfers.
const RAFT_BYTES_MIN: u64 = 4_096 << 20;

/// The port at which a call of another broker arrives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerPort {
    Raft,
    Client,
}

/// The memory for connections and calls between brokers. Cheap to clone.
#[derive(Debug, Clone)]
pub struct PeerBudget(Pool);

impl Default for PeerBudget {
    fn default() -> PeerBudget {
        PeerBudget::new(&SharedLimits::default())
    }
}

/// An HTTP extension on each request from another broker, through which the handler charges the
/// memory of the client calls that the request carries.
#[derive(Debug, Clone)]
pub struct PeerAccount {
    pool: Pool,
    account: Account,
    /// The memory reserved for the peer call's stream buffers, excluding its request body.
    buffers: Arc<Mutex<Permit>>,
}

impl PeerAccount {
    /// Charges the memory of a client call that a peer request carries. The call's request has
    /// `len` bytes, and its response must be small.
    ///
    /// # Errors
    /// `Exhausted` if the other broker has its share.
    pub fn count_call(&self, len: usize) -> Result<Permit, Fault> {
        self.account.try_take((CALL_LEN + len) as u64)
    }

    /// Charges the call's buffers to `holder`, on whose behalf the calling broker acts. One client
    /// call can cause many peer calls, which would otherwise fill that broker's share of memory.
    ///
    /// # Errors
    /// `Exhausted` if `holder` has its share.
    pub fn charge_to(&self, holder: &Holder) -> Result<(), Fault> {
        self.buffers.lock().try_move(&self.pool.account(holder))
    }
}

impl PeerBudget {
    pub fn new(limits: &SharedLimits) -> PeerBudget {
        let capacity = limits.get(Resource::RequestBytes).saturating_mul(REQUEST_BYTES_FACTOR);
        // Cap the capacity at half of `u64::MAX`, so that the sums in the sharing rule cannot
        // overflow.
        let pool = Pool::of_peer_bytes(capacity.clamp(PEER_BYTES_MIN, u64::MAX / 2));
        PeerBudget(pool.with_room_for_operators(RAFT_BYTES_MIN))
    }

    pub fn pool(&self) -> &Pool {
        &self.0
    }

    /// Passes a broker's `request` to `handle`, and counts the call until its response is written.
    ///
    /// # Errors
    /// `Exhausted` if the caller has its share.
    pub async fn serve<F: Future<Output = Response>>(
        &self,
        port: PeerPort,
        request: Request,
        handle: impl FnOnce(Request) -> F,
    ) -> Result<Response, Fault> {
        let (mut head, body) = request.into_parts();
        let peer = head.extensions.get::<Peer>().cloned();
        let peer = peer.ok_or_else(|| Fault::internal("the request has no connection"))?;
        let account = self.0.account(&match port {
            PeerPort::Raft => Holder::Operator,
            PeerPort::Client => Holder::admitted(None, Some(peer.address().ip())),
        });
        let buffers = Arc::new(Mutex::new(account.try_take(STREAM_LEN)?));
        // The memory permit must outlive the request body, because a unary handler keeps the
        // decoded message after dropping the body.
        let memory = Arc::new(Mutex::new(account.empty_permit()));
        let for_body = Arc::clone(&memory);
        let body = ReservingBody::new(peer.unread().watch(body, &account), move |chunk: Chunk| {
            // Charge twice the length: once for the encoded message, and once for its decoded form.
            for_body.lock().try_grow_to(2 * chunk.announced_len.max(chunk.len) as u64)
        });
        head.extensions.insert(PeerAccount {
            pool: self.0.clone(),
            account: account.clone(),
            buffers: Arc::clone(&buffers),
        });
        let response = handle(Request::from_parts(head, Body::new(body))).await;
        drop(memory);
        let buffers = std::mem::replace(&mut *buffers.lock(), account.empty_permit());
        Ok(count_chunks(response, account, peer, buffers))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::body::to_bytes;
    use axum::response::IntoResponse;
    use danube_core::NamespaceName;
    use futures::StreamExt;

    const MIB: u64 = 1 << 20;

    /// Returns a request that has only the prefix of a message of `len` bytes.
    fn announcing(len: u64) -> Request {
        let prefix = [&[0][..], &(len as u32 - 5).to_be_bytes()].concat();
        let mut request = Request::new(Body::from(prefix));
        let peer = Peer::new("10.0.0.7:4711".parse().unwrap(), None, false, Vec::new());
        request.extensions_mut().insert(peer);
        request
    }

    #[tokio::test]
    async fn a_call_counts_from_its_announcement_until_its_response_is_written() {
        let budget = PeerBudget::default();
        let used = || budget.pool().status().used;
        let handle = |request: Request| async move {
            let account = request.extensions().get::<PeerAccount>().cloned().unwrap();
            to_bytes(request.into_body(), usize::MAX).await.unwrap();
            assert_eq!(used(), STREAM_LEN + 2 * MIB);
            let _carried = account.count_call(100).unwrap();
            assert_eq!(used(), STREAM_LEN + 2 * MIB + CALL_LEN as u64 + 100);
            vec![0_u8; MIB as usize].into_response()
        };
        let response = budget.serve(PeerPort::Client, announcing(MIB), handle).await.unwrap();
        let unwritten = response.into_body().into_data_stream().next().await;
        assert_eq!(used(), MIB);
        drop(unwritten);
        assert_eq!(used(), 0);
    }

    #[tokio::test]
    async fn the_calls_for_one_namespace_leave_room_for_the_others_of_their_broker() {
        let budget = PeerBudget(Pool::of_peer_bytes(64 * STREAM_LEN));
        let mut open_calls = Vec::new();
        for namespace in ["greedy"; 100].into_iter().chain(["quiet"]) {
            let holder = Holder::Namespace(NamespaceName::parse(namespace).unwrap());
            let mut is_admitted = false;
            let handle = |request: Request| {
                let account = request.extensions().get::<PeerAccount>().unwrap();
                is_admitted = account.charge_to(&holder).is_ok();
                std::future::ready(Response::new(Body::from("unwritten")))
            };
            let response = budget.serve(PeerPort::Client, announcing(5), handle).await.unwrap();
            open_calls.extend(is_admitted.then_some(response));
        }
        assert_eq!(open_calls.len(), 48 + 1);
    }

    #[tokio::test]
    async fn a_small_limit_on_requests_takes_no_memory_from_raft() {
        let mut limits = SharedLimits::default();
        limits.set(Resource::RequestBytes, MIB);
        let budget = PeerBudget::new(&limits);
        let broker = budget.pool().account(&Holder::Network([10, 0, 0, 7].into()));
        let _share = broker.try_take(36 * MIB).unwrap();
        assert!(broker.try_take(1).is_err());
        let handle = |request: Request| async move {
            to_bytes(request.into_body(), usize::MAX).await.unwrap();
            Response::default()
        };
        budget.serve(PeerPort::Raft, announcing(64 * MIB), handle).await.unwrap();
        assert!(budget.pool().account(&Holder::Operator).try_take(RAFT_BYTES_MIN).is_err());
    }

    #[tokio::test]
    async fn raft_has_memory_while_the_client_port_is_refused() {
        let budget = PeerBudget(Pool::of_peer_bytes(64 * MIB));
        let _held =
            budget.pool().account(&Holder::Network([10, 0, 0, 7].into())).overdraw(47 * MIB);
        for (port, is_refused) in [(PeerPort::Client, true), (PeerPort::Raft, false)] {
            let handle = |request: Request| async move {
                let refusal = to_bytes(request.into_body(), usize::MAX).await.err();
                let refusal = refusal.map(|error| error.to_string()).unwrap_or_default();
                assert_eq!(refusal.contains("64 MiB for calls between brokers"), is_refused);
                Response::default()
            };
            budget.serve(port, announcing(7 * MIB), handle).await.unwrap();
        }
    }
}
