//! Passes another broker's stream on to a client, and bounds what a slow client holds.
//!
//! While a client reads more slowly than the other broker sends, the messages fill the stream's
//! flow-control window, which is memory of this broker. If a stream stays behind, its window is
//! therefore charged to the caller's memory quota, and the stream ends if that quota is exhausted.

use crate::gateway::Gateway;
use danube_broker_access::AccessControl;
use danube_broker_access::guard::Caller;
use danube_broker_access::shares::{Holder, Resource};
use danube_core::Fault;
use danube_wire::connect::STREAM_WINDOW_LEN;
use danube_wire::status::to_status;
use futures::stream::{BoxStream, Fuse, Stream, unfold};
use futures::{FutureExt, StreamExt};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::Status;

/// The number of units of the limit [`Resource::StreamMembers`] that one relayed stream takes.
pub const STREAM_WEIGHT: u64 = 4;
/// How long a client may lag behind its stream before the flow-control window is charged to its
/// memory quota.
const FREE_LAG: Duration = Duration::from_secs(1);

type Responses<T> = mpsc::Sender<Result<T, Status>>;

/// Returns a stream of the messages of `upstream`. Drops `upstream` as soon as it ends, the client
/// disconnects or exceeds its quota, or the client's token becomes invalid.
pub(super) fn start<T, S>(
    gateway: &Gateway,
    caller: Caller,
    upstream: S,
) -> BoxStream<'static, Result<T, Status>>
where
    T: Send + 'static,
    S: Stream<Item = Result<T, Status>> + Send + Unpin + 'static,
{
    let access = Arc::clone(&gateway.access);
    let (responses, receiver) = mpsc::channel(1);
    tokio::spawn(async move {
        let mut upstream = upstream.fuse();
        let auth = caller.into_stream_authorization();
        let holder = auth.holder();
        let ended = tokio::select! {
            biased;
            () = responses.closed() => Ok(()),
            fault = auth.ended(&access) => Err(fault),
            ended = forward(&access, &holder, &mut upstream, &responses) => ended,
        };
        // Reset the stream now, because a stalled client may never take the error.
        drop(upstream);
        if let Err(fault) = ended {
            // Clients of the compatible API subscribe again only after `UNAVAILABLE`.
            let _ = responses
                .send(Err(to_status(&Fault::retry(fault.message).because(fault.reason))))
                .await;
        }
    });
    unfold(receiver, |mut receiver| async move { Some((receiver.recv().await?, receiver)) }).boxed()
}

async fn forward<T, S: Stream<Item = Result<T, Status>> + Unpin>(
    access: &AccessControl,
    holder: &Holder,
    upstream: &mut Fuse<S>,
    responses: &Responses<T>,
) -> Result<(), Fault> {
    let shares = access.shares();
    let _member = shares.try_take(Resource::StreamMembers, holder, STREAM_WEIGHT)?;
    while let Some(first) = upstream.next().await {
        let mut caught_up = pin!(catch_up(first, &mut *upstream, responses));
        if timeout(FREE_LAG, &mut caught_up).await.is_err() {
            let window = u64::from(STREAM_WINDOW_LEN);
            let _window = shares.try_take(Resource::DeliveryBytes, holder, window)?;
            caught_up.await;
        }
    }
    Ok(())
}

/// Sends `first` and the following messages to the client, until `upstream` has none ready.
async fn catch_up<T, S: Stream<Item = Result<T, Status>> + Unpin>(
    first: Result<T, Status>,
    upstream: &mut Fuse<S>,
    responses: &Responses<T>,
) {
    let mut next = Some(first);
    while let Some(message) = next {
        if responses.send(message).await.is_err() {
            return;
        }
        next = upstream.next().now_or_never().flatten();
    }
}
