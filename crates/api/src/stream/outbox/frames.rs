//! Builds the frames that a stream sends, from its responses and from deliveries within credit.

use super::queues::QueueAttachment;
use super::{Outbox, OutboxState, StreamError};
use danube_broker_access::budget::DeliveryGate;
use danube_broker_topics::topic::{DeliveryTerms, QueueReader, StreamEndReason};
use danube_core::scheduler::SendQuota;
use danube_wire::proto::stream as proto;
use danube_wire::status::to_status;
use danube_wire::stream::{BrokerFrame, Delivered, Deliveries};
use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Poll, Waker};
use tokio::task::AbortHandle;
use tonic::Status;

/// Maximum number of deliveries in one frame.
const FRAME_LEN_MAX: u64 = 512;
/// Size in bytes at which no further delivery is added to a frame.
const FRAME_BYTES_MAX: u64 = 256 << 10;

/// The writing half of a stream: the frames that the broker sends to the client.
pub struct Frames {
    outbox: Arc<Outbox>,
    reading: AbortHandle,
    /// Holds back deliveries while the client's share of memory is used up. Responses still pass,
    /// because sending them frees their memory.
    gate: DeliveryGate,
    /// Whether the stream has yielded to other tasks since it last sent a frame.
    has_yielded: bool,
}

impl Frames {
    /// Creates the writing half of a stream. Dropping it aborts the task that reads the stream's
    /// requests.
    pub(in crate::stream) fn new(outbox: Arc<Outbox>, reading: AbortHandle) -> Frames {
        let gate = DeliveryGate::new(outbox.account.clone());
        Frames { outbox, reading, gate, has_yielded: false }
    }

    /// Returns the next frame, or the error with which the stream has ended.
    pub(in crate::stream) fn poll_frame(
        &mut self,
        cx: &mut task::Context<'_>,
    ) -> Poll<Option<Result<BrokerFrame, StreamError>>> {
        self.poll(cx, true)
    }

    /// Like [`poll_frame`](Self::poll_frame), but takes no deliveries, and returns the responses
    /// that are queued without yielding first.
    pub(in crate::stream) fn poll_responses(
        &mut self,
        cx: &mut task::Context<'_>,
    ) -> Poll<Option<Result<BrokerFrame, StreamError>>> {
        self.poll(cx, false)
    }

    fn poll(
        &mut self,
        cx: &mut task::Context<'_>,
        takes_deliveries: bool,
    ) -> Poll<Option<Result<BrokerFrame, StreamError>>> {
        let mut state = self.outbox.state.lock();
        if let Some(fault) = state.overflow.clone() {
            let is_sent = mem::replace(&mut state.is_end_sent, true);
            return Poll::Ready((!is_sent).then_some(Err(StreamError::Broker(fault))));
        }
        let may_deliver =
            takes_deliveries && (state.queues.is_empty() || self.gate.poll_open(cx).is_ready());
        let deliveries = if may_deliver { state.deliver(&self.outbox) } else { Vec::new() };
        if !state.ended_queues.is_empty() {
            state.handle_ended_queues(&self.outbox);
        }
        state.report_demands();
        if !state.reattach_requests.is_empty() {
            self.outbox.reattach_needed.notify_one();
        }
        if !deliveries.is_empty() || state.response_count() > 0 {
            // Without deliveries, yield once, so that responses that arrive meanwhile share the
            // frame.
            self.has_yielded = takes_deliveries && deliveries.is_empty() && !self.has_yielded;
            if self.has_yielded {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            let rest = state.take_responses();
            self.outbox.drained.notify_one();
            return Poll::Ready(Some(Ok(BrokerFrame { deliveries, rest })));
        }
        if (state.pending == 0 || state.is_abandoned) && state.end.is_some() {
            let end = state.end.clone().filter(|_| !mem::replace(&mut state.is_end_sent, true));
            return Poll::Ready(end.and_then(Result::err).map(Err));
        }
        state.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl futures::Stream for Frames {
    type Item = Result<BrokerFrame, Status>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().poll_frame(cx).map_err(|error| match error {
            StreamError::Broker(fault) => to_status(&fault),
            StreamError::Client(status) => status,
        })
    }
}

impl Drop for Frames {
    fn drop(&mut self) {
        self.reading.abort();
        // Detach the consumers now, even if some of their requests are still being processed.
        self.outbox.end(None);
    }
}

impl OutboxState {
    /// Takes one frame's deliveries from the ready queues in turn, within each consumer's credit.
    fn deliver(&mut self, outbox: &Arc<Outbox>) -> Vec<Deliveries> {
        let mut out = Vec::new();
        let mut len = 0;
        let mut bytes = 0;
        while len < FRAME_LEN_MAX
            && bytes < FRAME_BYTES_MAX
            && let Some(share) = self.scheduler.next(FRAME_LEN_MAX - len)
        {
            let Some(queue) = self.queues.get_mut(&share.queue) else { continue };
            let QueueAttachment::Attached(_, reader) = &mut queue.attachment else {
                self.request_reattach(share.queue);
                continue;
            };
            let TakenDeliveries { messages, bytes: size, polled, has_more } =
                take_deliveries(reader, &queue.waker, share, FRAME_BYTES_MAX - bytes);
            let count = messages.len() as u64;
            len += count;
            bytes += size;
            match polled {
                Poll::Ready(Some(Ok(DeliveryTerms { epoch, lease_ms }))) => {
                    out.push(Deliveries { queue: share.queue, epoch, lease_ms, messages });
                    self.scheduler.finish_turn(share.queue, count, size, has_more);
                }
                Poll::Ready(Some(Err(ended))) => self.end_queue(share.queue, ended, outbox),
                Poll::Ready(None) => self.leave(share.queue, None),
                Poll::Pending => self.scheduler.finish_turn(share.queue, 0, 0, false),
            }
        }
        out
    }

    /// Queues a `Demand` frame, which asks the client for flow control credit, for each watched
    /// consumer that has a message to receive and no credit.
    fn report_demands(&mut self) {
        let queues = &self.queues;
        let needs_credit = |queue: u32| {
            queues.get(&queue).is_some_and(|entry| match &entry.attachment {
                QueueAttachment::Attached(_, reader) => reader.needs_take(&entry.waker),
                // Also ask for credit if the consumer's topic is unloaded, because the queue
                // reattaches to the topic when it is scheduled to send.
                QueueAttachment::Dormant { is_reattaching, .. } => !is_reattaching,
            })
        };
        while let Some(consumer) = self.scheduler.next_demand(needs_credit) {
            self.ready.demands.push(proto::Demand { consumer });
        }
    }
}

/// The deliveries taken from one queue in one scheduling turn.
struct TakenDeliveries {
    messages: Vec<Delivered>,
    bytes: u64,
    polled: Poll<Option<Result<DeliveryTerms, StreamEndReason>>>,
    has_more: bool,
}

fn take_deliveries(
    reader: &mut QueueReader,
    waker: &Waker,
    share: SendQuota,
    frame_bytes_left: u64,
) -> TakenDeliveries {
    let mut messages = Vec::new();
    let mut has_more = false;
    let mut count = 0;
    let mut bytes = 0;
    let bytes_max = share.bytes.min(frame_bytes_left);
    let fits = |next: &Delivered| {
        let fits = count < share.messages && bytes < bytes_max;
        if fits {
            count += 1;
            bytes += next.encoded_len() as u64;
        }
        fits
    };
    let polled =
        reader.poll_take(&mut task::Context::from_waker(waker), fits, |delivery, behind| {
            if messages.is_empty() {
                // Allocate once, assuming that the remaining deliveries are as large as the first.
                let fit_in_frame = 1 + FRAME_BYTES_MAX / delivery.encoded_len() as u64;
                let capacity = (1 + behind as u64).min(share.messages).min(fit_in_frame);
                messages.reserve_exact(usize::try_from(capacity).unwrap_or_default());
            }
            has_more = behind > 0;
            messages.push(delivery);
        });
    TakenDeliveries { messages, bytes, polled, has_more }
}
