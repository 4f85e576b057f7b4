//! The gRPC response stream of deliveries for a client of the compatible API.

use super::stream::{QueueReader, StreamEndReason};
use danube_broker_access::peer::Role;
use danube_broker_access::shares::Permit;
use danube_core::Fault;
use danube_wire::delivery::{Delivery, Envelope};
use danube_wire::status::to_status;
use danube_wire::stream::Delivered;
use futures::future::BoxFuture;
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

/// One consumer's deliveries. The stream ends with an error status.
pub struct ConsumerStream {
    shared: Arc<Shared>,
    envelope: Arc<Envelope>,
    /// The background task that ends the stream when the client loses its permission. The stream
    /// cannot check that itself, because it is not polled while its client does not read.
    _watcher: Option<AbortOnDropHandle<()>>,
}

struct Shared {
    state: Mutex<State>,
    waker: AtomicWaker,
}

enum State {
    Open {
        reader: QueueReader,
        /// Keeps this consumer listed among the client's open streams.
        _role: Arc<Role>,
        _permit: Permit,
    },
    /// The stream has ended. Holds the error until it has been sent to the client.
    Ended(Option<Fault>),
}

impl ConsumerStream {
    /// Creates a stream that holds `permit` while it is open, and ends once `ended` resolves.
    pub fn new(
        reader: QueueReader,
        envelope: Arc<Envelope>,
        role: Arc<Role>,
        permit: Permit,
        ended: Option<BoxFuture<'static, Fault>>,
    ) -> ConsumerStream {
        let state = Mutex::new(State::Open { reader, _role: role, _permit: permit });
        let shared = Arc::new(Shared { state, waker: AtomicWaker::new() });
        let watcher = ended.map(|ended| {
            let shared = Arc::downgrade(&shared);
            AbortOnDropHandle::new(tokio::spawn(async move {
                let why = ended.await;
                if let Some(shared) = shared.upgrade() {
                    *shared.state.lock() = State::Ended(Some(why));
                    shared.waker.wake();
                }
            }))
        });
        ConsumerStream { shared, envelope, _watcher: watcher }
    }
}

impl futures::Stream for ConsumerStream {
    type Item = Result<Delivery, Status>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut state = self.shared.state.lock();
        let reader = match &mut *state {
            State::Open { reader, .. } => reader,
            State::Ended(why) => return Poll::Ready(why.take().map(|why| Err(to_status(&why)))),
        };
        let mut one = None;
        let mut has_capacity = true;
        let fits = |_: &Delivered| std::mem::replace(&mut has_capacity, false);
        let Poll::Ready(next) = reader.poll_take(cx, fits, |delivery, _| one = Some(delivery))
        else {
            self.shared.waker.register(cx.waker());
            return Poll::Pending;
        };
        Poll::Ready(match one {
            Some(Delivered { offset, record, .. }) => {
                Some(Ok(Delivery::new(record, offset, Arc::clone(&self.envelope))))
            }
            None => next.and_then(Result::err).map(StreamEndReason::into_status).map(Err),
        })
    }
}
