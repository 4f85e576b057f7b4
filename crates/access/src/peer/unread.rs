//! Counts the data that HTTP/2 has buffered for request streams whose handlers have paused.
//!
//! The HTTP/2 library does not report how much it has buffered. The estimate is the bytes received
//! but not yet read by a handler, capped at the paused streams' flow-control windows. A stream is
//! ended if its buffered data exceeds its client's memory quota. Waiting for memory could deadlock,
//! because the handlers may need later data from the same connection to continue.

use crate::shares::{Account, Permit};
use axum::body::{Body, HttpBody};
use bytes::Bytes;
use futures::task::AtomicWaker;
use http_body::Frame;
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Wake, Waker};
use tonic::Status;

/// HTTP/2 flow-control window per stream, in bytes. It is large enough that publish batches do not
/// stall on window updates.
pub(crate) const STREAM_WINDOW: u32 = 4 << 20;
pub(crate) const CONNECTION_WINDOW: u32 = 16 << 20;
/// The memory charged for a connection's unread data is updated each time it has received this many
/// bytes.
const CHARGE_INTERVAL_LEN: u64 = 128 << 10;

/// The request streams of one connection.
#[derive(Default)]
pub(crate) struct UnreadStreams {
    /// The bytes received since the streams were last charged for unread data.
    received: AtomicU64,
    /// The estimated unread bytes when the streams were last charged.
    estimate: AtomicU64,
    /// The bytes that handlers have read since the streams were last charged.
    taken: Arc<AtomicU64>,
    streams: Mutex<Vec<Weak<Stream>>>,
}

struct Stream {
    input: Mutex<Input>,
    arrival: Arc<Arrival>,
}

enum Input {
    Open { body: Body, memory: Permit },
    Refused(String),
    Ended,
}

/// A waker that records that data has arrived for a request body, and then wakes its handler's
/// task.
#[derive(Default)]
struct Arrival {
    /// Whether the body had nothing at its last poll, and has not woken its task since.
    is_drained: AtomicBool,
    task: AtomicWaker,
}

impl Wake for Arrival {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_drained.store(false, SeqCst);
        self.task.wake();
    }
}

impl UnreadStreams {
    /// Returns `body` as one whose unread data counts against `account`.
    pub(crate) fn watch(&self, body: Body, account: &Account) -> WatchedBody {
        let input = Mutex::new(Input::Open { body, memory: account.empty_permit() });
        let stream = Arc::new(Stream { input, arrival: Arc::default() });
        let mut streams = self.streams.lock();
        if streams.len() == streams.capacity() {
            streams.retain(|stream| stream.strong_count() > 0);
            // Leave capacity for twice as many streams as are open, so that this cleanup runs
            // rarely.
            let live = streams.len();
            streams.reserve(live);
        }
        streams.push(Arc::downgrade(&stream));
        let waker = Waker::from(Arc::clone(&stream.arrival));
        WatchedBody { stream, waker, taken: Arc::clone(&self.taken) }
    }

    /// Records that `len` bytes were read from the connection, before they are passed to its
    /// streams.
    pub(crate) fn on_received(&self, len: usize) {
        let mut earlier = self.received.load(Relaxed);
        if earlier >= CHARGE_INTERVAL_LEN {
            self.charge(earlier);
            earlier = 0;
        }
        self.received.store(earlier + len as u64, Relaxed);
    }

    fn charge(&self, received: u64) {
        let paused: Vec<Arc<Stream>> = {
            let streams = self.streams.lock();
            streams.iter().filter_map(Weak::upgrade).filter(|stream| stream.is_paused()).collect()
        };
        let count = paused.len() as u64;
        let untaken =
            (self.estimate.load(Relaxed) + received).saturating_sub(self.taken.swap(0, Relaxed));
        let mut estimate =
            untaken.min(count * u64::from(STREAM_WINDOW)).min(CONNECTION_WINDOW.into());
        let part = estimate / count.max(1);
        for stream in paused {
            if !stream.charge(part) {
                estimate -= part;
            }
        }
        self.estimate.store(estimate, Relaxed);
    }
}

impl Stream {
    fn is_paused(&self) -> bool {
        !self.arrival.is_drained.load(SeqCst) && matches!(*self.input.lock(), Input::Open { .. })
    }

    /// Sets the memory charged for this stream to `len` bytes, and ends the stream if that is
    /// refused. Returns whether the bytes are charged.
    fn charge(&self, len: u64) -> bool {
        let mut input = self.input.lock();
        let Input::Open { memory, .. } = &mut *input else { return false };
        if self.arrival.is_drained.load(SeqCst) {
            return false;
        }
        let Some(missing) = len.checked_sub(memory.amount()).filter(|missing| *missing > 0) else {
            memory.shrink_to(len);
            return true;
        };
        let Err(refusal) = memory.try_grow(missing) else { return true };
        *input = Input::Refused(refusal.message);
        drop(input);
        self.arrival.wake_by_ref();
        false
    }
}

/// The body of a request stream. It fails with `UNAVAILABLE` if its unread data was refused.
pub(crate) struct WatchedBody {
    stream: Arc<Stream>,
    waker: Waker,
    taken: Arc<AtomicU64>,
}

impl WatchedBody {
    /// Completes if the stream is ended for lack of memory. A handler polls this while it waits for
    /// something other than data.
    pub(crate) fn poll_refusal(&self, context: &Context<'_>) -> Poll<Status> {
        self.stream.arrival.task.register(context.waker());
        match &*self.stream.input.lock() {
            Input::Refused(why) => Poll::Ready(Status::unavailable(why)),
            Input::Open { .. } | Input::Ended => Poll::Pending,
        }
    }
}

impl HttpBody for WatchedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let arrival = &self.stream.arrival;
        arrival.task.register(context.waker());
        if arrival.is_drained.load(SeqCst) {
            return Poll::Pending;
        }
        let mut input = self.stream.input.lock();
        let (body, memory) = match &mut *input {
            Input::Open { body, memory } => (body, memory),
            Input::Refused(why) => return Poll::Ready(Some(Err(Status::unavailable(&*why)))),
            Input::Ended => return Poll::Ready(None),
        };
        // Set `is_drained` before the poll, so that data which arrives right after the poll clears
        // it.
        arrival.is_drained.store(true, SeqCst);
        let Poll::Ready(frame) = Pin::new(body).poll_frame(&mut Context::from_waker(&self.waker))
        else {
            if memory.amount() > 0 {
                memory.shrink_to(0);
            }
            return Poll::Pending;
        };
        arrival.is_drained.store(false, SeqCst);
        let Some(frame) = frame else {
            *input = Input::Ended;
            return Poll::Ready(None);
        };
        let frame = frame.map_err(|error| Status::from_error(error.into_inner()))?;
        let len = frame.data_ref().map_or(0, |bytes| bytes.len() as u64);
        self.taken.fetch_add(len, Relaxed);
        if memory.amount() > 0 {
            memory.shrink_to(memory.amount().saturating_sub(len));
        }
        Poll::Ready(Some(Ok(frame)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shares::{Holder, Pool, Resource};
    use futures::channel::mpsc::{UnboundedSender, unbounded};

    const MIB: usize = 1 << 20;

    type Client = UnboundedSender<Result<Bytes, Status>>;

    fn open(streams: &UnreadStreams, pool: &Pool) -> (Client, WatchedBody) {
        let (client, chunks) = unbounded();
        (client, streams.watch(Body::from_stream(chunks), &pool.account(&Holder::Operator)))
    }

    fn send(streams: &UnreadStreams, client: &Client, len: usize) {
        streams.on_received(len);
        client.unbounded_send(Ok(vec![0; len].into())).unwrap();
        streams.on_received(0);
    }

    fn poll(body: &mut WatchedBody) -> Poll<Option<Result<usize, Status>>> {
        let frame = Pin::new(body).poll_frame(&mut Context::from_waker(Waker::noop()));
        frame.map_ok(|frame| frame.data_ref().unwrap().len())
    }

    #[test]
    fn data_counts_from_its_arrival_until_it_is_read() {
        let pool = Pool::new(Resource::UnreadBytes, 64 * MIB as u64);
        let streams = UnreadStreams::default();
        let (client, mut body) = open(&streams, &pool);
        let (_idle_client, mut idle) = open(&streams, &pool);
        assert!(poll(&mut idle).is_pending() && poll(&mut body).is_pending());
        streams.on_received(8 * MIB);
        streams.on_received(0);
        assert_eq!(pool.status().used, 0, "other calls' data is not charged to drained streams");

        send(&streams, &client, MIB);
        send(&streams, &client, MIB);
        assert_eq!(pool.status().used, 2 * MIB as u64);
        assert!(matches!(poll(&mut body), Poll::Ready(Some(Ok(MIB)))));
        assert_eq!(pool.status().used, MIB as u64);
        send(&streams, &client, MIB);
        assert_eq!(pool.status().used, 2 * MIB as u64);
        streams.on_received(8 * MIB);
        streams.on_received(0);
        assert_eq!(pool.status().used, u64::from(STREAM_WINDOW));
        while poll(&mut body).is_ready() {}
        assert_eq!(pool.status().used, 0);
        drop(client);
        assert!(matches!(poll(&mut body), Poll::Ready(None)));
    }

    #[test]
    fn a_stream_beyond_its_share_loses_its_data_and_ends() {
        let pool = Pool::new(Resource::UnreadBytes, 2 * MIB as u64);
        let streams = UnreadStreams::default();
        let (client, mut body) = open(&streams, &pool);
        send(&streams, &client, MIB);
        send(&streams, &client, 2 * MIB);
        assert!(client.is_closed());
        assert_eq!(pool.status().used, 0);
        assert!(body.poll_refusal(&Context::from_waker(Waker::noop())).is_ready());
        let Poll::Ready(Some(Err(refusal))) = poll(&mut body) else { panic!("it was not refused") };
        assert!(refusal.message().contains("limits.unread_bytes"), "{refusal}");
    }
}
