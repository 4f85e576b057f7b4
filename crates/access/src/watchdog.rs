//! Closes the connections that hold on to the broker's resources without a right to them.
//!
//! HTTP libraries offer no way to cancel one response that its client does not read, so only
//! closing the connection frees it.

use crate::connections::Connections;
use crate::guard::AccessControl;
use crate::peer::Peer;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// How long a connection outlives the revocation of its token, so that its calls can report why
/// they end.
const REVOCATION_GRACE: Duration = Duration::from_millis(400);
/// The grace period after a revocation is split into this many sleeps, so that a stall of the
/// broker uses up only one of them.
const GRACE_STEPS: u32 = 8;
/// How long all large responses of an HTTP/2 connection may wait for flow-control credit.
const UNREAD_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a client may leave a response stream unread while unread responses use up its memory
/// budget.
const STREAM_TIMEOUT: Duration = Duration::from_secs(300);
const UNREAD_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Watches the connections, and forgets workers that are gone, until the future is dropped.
pub async fn run(access: Arc<AccessControl>, connections: Arc<Connections>) {
    tokio::join!(
        close_revoked(&access, &connections),
        close_unread(&connections),
        access.workers().keep_forgetting()
    );
}

async fn close_revoked(access: &AccessControl, connections: &Connections) {
    let mut changes = access.watch_security();
    while changes.changed().await.is_ok() {
        let mut peers = connections.peers();
        access.retain_revoked(&mut peers);
        if peers.is_empty() {
            continue;
        }
        for _ in 0..GRACE_STEPS {
            sleep(REVOCATION_GRACE / GRACE_STEPS).await;
        }
        // A client may have presented a new token meanwhile.
        access.retain_revoked(&mut peers);
        for peer in peers {
            tracing::debug!(from = %peer.address(), "closing a connection whose token is revoked");
            peer.close();
        }
    }
}

async fn close_unread(connections: &Connections) {
    loop {
        sleep(UNREAD_CHECK_INTERVAL).await;
        connections.peers().iter().for_each(close_if_unread);
    }
}

/// Closes the connection if its responses have been unread for too long. Must be called once in
/// each `UNREAD_CHECK_INTERVAL`.
fn close_if_unread(peer: &Peer) {
    let responses_stalled_for = UNREAD_CHECK_INTERVAL * peer.memory().count_stall();
    let stream_stalled_for = UNREAD_CHECK_INTERVAL * peer.response_streams().count_stall();
    // Keep a connection that several callers share, because one must not end the calls of the
    // others. The stalled caller's share still bounds its memory.
    if peer.identities().is_shared() {
        return;
    }
    if responses_stalled_for > UNREAD_TIMEOUT {
        tracing::debug!(from = %peer.address(), "closing a connection that reads nothing");
        peer.close();
    } else if stream_stalled_for > STREAM_TIMEOUT {
        // An error status for the client would queue behind the unread chunks, so the reason is
        // only logged.
        tracing::warn!(
            from = %peer.address(),
            principal = peer.principal(),
            "closing a connection with a stream that was not read for {} s, while its caller had \
             its share of unread responses; let the client read, or raise limits.response_bytes",
            STREAM_TIMEOUT.as_secs()
        );
        peer.close();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connections::LimitedListener;
    use crate::shares::{Holder, Pool, Resource};
    use crate::slots::BufferMemory;
    use futures::StreamExt;
    use std::pin::pin;
    use tokio::net::{TcpListener, TcpStream};

    #[tokio::test]
    async fn a_stalled_stream_loses_its_connection_only_at_the_deadline() {
        let connections = Connections::new(false, false, BufferMemory::separate(false).pool);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut accepted =
            pin!(LimitedListener::new(listener, &connections.clients, None).stream());
        let _connection = accepted.next().await.unwrap().unwrap();
        let peer = connections.peers().pop().unwrap();
        let open_after = |checks: u32| {
            (0..checks).for_each(|_| close_if_unread(&peer));
            connections.counts()[0].0
        };
        let pool = Pool::new(Resource::ResponseBytes, 4 << 20);
        let account = pool.account(&Holder::Network(peer.address().ip()));
        let _stalled = peer.response_streams().watch(account.clone()).add_chunk();
        let _memory = account.overdraw(2 << 20);
        assert_eq!(open_after(10_000), 1, "a consumer may pause below its share");
        let _rest_of_share = account.overdraw(1 << 20);
        assert_eq!(open_after(30), 1);
        // The progress of another stream does not help.
        drop(peer.response_streams().watch(account.clone()).add_chunk());
        assert_eq!(open_after(1), 0);
    }
}
