//! Futures for the broker's responses to acks, nacks and lease extensions. These are sent in
//! batches called settlements, and each settlement gets one response.
//!
//! Invariant: every future completes. It fails if the consumer leaves the topic or disconnects
//! before the response arrives.

use super::ranges::{DeliveryRanges, first_common};
use super::stream_consumer::StreamConsumer;
use crate::error::Error;
use crate::task_error::TaskError;
use danube_wire::proto::stream::{AppendRefusal, Settled};
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// The result of one settlement request: a batch of acks, nacks and lease extensions.
#[derive(Debug, Clone)]
pub(crate) enum SettleOutcome {
    /// The broker applied the whole request and reported nothing else.
    Confirmed,
    /// A response that reports a failure, a refusal, stale deliveries or granted lease extensions.
    Settled(Arc<SettleResponse>),
    /// The consumer left the topic or disconnected before the broker responded, so it no longer
    /// holds the messages. The text gives the reason.
    Lost(&'static str),
}

/// The broker's response to one settlement request.
#[derive(Debug)]
pub(crate) struct SettleResponse {
    settled: Settled,
    refused: Vec<AppendRefusal>,
}

impl SettleOutcome {
    pub(super) fn new(settled: Settled, refused: Vec<AppendRefusal>) -> SettleOutcome {
        if settled.failure.is_empty()
            && settled.stale.is_empty()
            && settled.extended.is_empty()
            && refused.is_empty()
        {
            return SettleOutcome::Confirmed;
        }
        SettleOutcome::Settled(Arc::new(SettleResponse { settled, refused }))
    }
}

/// The slot for the broker's response to one batch of acks, nacks and lease extensions. All callers
/// with a request in that batch wait on it.
#[derive(Debug)]
pub(crate) struct SettleReply {
    state: Mutex<SettleReplyState>,
    /// The consumer that sends this batch, used to end the batching delay when a caller awaits the
    /// response.
    consumer: Weak<StreamConsumer>,
}

#[derive(Debug, Default)]
struct SettleReplyState {
    outcome: Option<SettleOutcome>,
    wakers: SmallVec<Waker, 1>,
    /// Whether a caller has begun to await the response. The first to do so ends the batching delay
    /// of the acks.
    is_awaited: bool,
}

impl SettleReply {
    pub(crate) fn new(consumer: Weak<StreamConsumer>) -> SettleReply {
        SettleReply { state: Mutex::default(), consumer }
    }

    pub(crate) fn resolve(&self, outcome: SettleOutcome) {
        let mut state = self.state.lock();
        state.outcome.get_or_insert(outcome);
        let wakers = std::mem::take(&mut state.wakers);
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    fn poll(&self, slot: &mut usize, context: &Context<'_>) -> Poll<SettleOutcome> {
        let mut state = self.state.lock();
        if let Some(outcome) = &state.outcome {
            return Poll::Ready(outcome.clone());
        }
        match state.wakers.get(*slot) {
            Some(own) if own.will_wake(context.waker()) => {}
            _ => {
                *slot = state.wakers.len();
                state.wakers.push(context.waker().clone());
            }
        }
        let is_awaited = std::mem::replace(&mut state.is_awaited, true);
        drop(state);
        if !is_awaited && let Some(consumer) = self.consumer.upgrade() {
            consumer.stop_lingering();
        }
        Poll::Pending
    }
}

/// A handle for the result of one caller's ack, nack or lease extension on one topic. It names the
/// caller's messages within the batched request.
#[derive(Debug)]
pub(crate) struct SettleTicket {
    pub(crate) topic: Arc<str>,
    pub(crate) deliveries: DeliveryRanges,
    pub(crate) source: ReplySource,
    slot: usize,
}

/// Where the result of an ack, nack or lease extension comes from: the broker or the client itself.
#[derive(Debug)]
pub(crate) enum ReplySource {
    /// The result comes from the broker's response.
    Broker(Arc<SettleReply>),
    /// The result is known locally, and no request is sent.
    Local(Result<(), &'static str>),
}

impl SettleTicket {
    pub(crate) fn new(
        topic: Arc<str>,
        deliveries: DeliveryRanges,
        source: ReplySource,
    ) -> SettleTicket {
        SettleTicket { topic, deliveries, source, slot: usize::MAX }
    }

    fn lost(&self, offset: Option<u64>, why: &'static str) -> Error {
        let first = self.deliveries.iter().map(|range| range.first).min();
        let offset = offset.or(first).unwrap_or_default();
        Error::LeaseLost { topic: self.topic.to_string(), offset, why }
    }

    /// Returns the error of a request that the broker has skipped, because it has refused a step or
    /// output of the same task.
    fn refusal(&self, refused: &[AppendRefusal]) -> Option<Error> {
        let refusal = refused.iter().find(|refusal| {
            let mut ranges = self.deliveries.iter();
            ranges.any(|range| refusal.offset.wrapping_sub(range.first) < u64::from(range.count))
        })?;
        Some(Error::StepRefused {
            task: format!("{}@{}", self.topic, refusal.offset),
            source: TaskError::new(&refusal.r#type, &refusal.message).permanent(),
        })
    }

    /// Polls for the broker's response to an ack, nack or lease extension. Fails if the broker
    /// could not persist it, or if the consumer no longer holds one of this caller's messages.
    fn poll(&mut self, context: &Context<'_>) -> Poll<Result<Option<Arc<SettleResponse>>, Error>> {
        let outcome = match &self.source {
            ReplySource::Local(Ok(())) => return Poll::Ready(Ok(None)),
            ReplySource::Local(Err(why)) => return Poll::Ready(Err(self.lost(None, why))),
            ReplySource::Broker(reply) => match reply.poll(&mut self.slot, context) {
                Poll::Ready(outcome) => outcome,
                Poll::Pending => return Poll::Pending,
            },
        };
        Poll::Ready(match outcome {
            SettleOutcome::Confirmed => Ok(None),
            SettleOutcome::Lost(why) => Err(self.lost(None, why)),
            SettleOutcome::Settled(response) if !response.settled.failure.is_empty() => {
                Err(Error::NotSettled {
                    topic: self.topic.to_string(),
                    reason: response.settled.failure.clone(),
                })
            }
            SettleOutcome::Settled(response) => {
                let mut stale = response.settled.stale.iter().filter_map(|stale| {
                    self.deliveries.iter().find_map(|d| first_common(d, stale))
                });
                match stale.next() {
                    None => {
                        self.refusal(&response.refused).map_or(Ok(Some(Arc::clone(&response))), Err)
                    }
                    Some(offset) => Err(self.lost(
                        Some(offset),
                        "its lease expired, it was already settled, or the subscription's \
                         cursor was moved",
                    )),
                }
            }
        })
    }
}

/// A pending ack or nack, which is sent whether or not it is awaited.
///
/// An ack that is not awaited is batched with those of the next few milliseconds
/// ([`ack_linger`](crate::ConsumerBuilder::ack_linger)). Awaiting it sends it immediately, and
/// completes when the broker has persisted it with the durability that the topic is configured for.
///
/// ```no_run
/// # async fn example(consumer: danube_sdk::Consumer) -> Result<(), danube_sdk::Error> {
/// let message = consumer.next().await?;
/// drop(consumer.ack(&message)); // Sent in the background.
/// let message = consumer.next().await?;
/// consumer.ack(&message).await?; // Recorded by the broker.
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Ack {
    pub(crate) first: Option<SettleTicket>,
    pub(crate) others: Vec<SettleTicket>,
}

impl Future for Ack {
    type Output = Result<(), Error>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let ack = self.get_mut();
        while let Some(ticket) = &mut ack.first {
            match ticket.poll(context) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Ready(Ok(_)) => ack.first = ack.others.pop(),
            }
        }
        Poll::Ready(Ok(()))
    }
}

/// A pending lease extension, which is sent whether or not it is awaited.
///
/// Resolves to the lease duration that the broker granted, measured from its response, or to `None`
/// if the topic does not use acknowledgements.
///
/// ```no_run
/// # async fn example(consumer: danube_sdk::Consumer) -> Result<(), danube_sdk::Error> {
/// use std::time::Duration;
///
/// let message = consumer.next().await?;
/// let granted = consumer.extend(&message, Duration::from_secs(120)).await?;
/// # let _ = granted;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Extension(pub(crate) SettleTicket);

impl Future for Extension {
    type Output = Result<Option<Duration>, Error>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let ticket = &mut self.get_mut().0;
        ticket.poll(context).map(|reply| {
            let response = reply?;
            // The message's start extends its lease too, and comes first in the same response.
            let granted = response.iter().flat_map(|it| &it.settled.extended).rfind(|extended| {
                let range = extended.range.as_ref();
                range
                    .is_some_and(|r| ticket.deliveries.iter().any(|d| first_common(d, r).is_some()))
            });
            Ok(granted.map(|extended| Duration::from_millis(extended.by_ms)))
        })
    }
}
