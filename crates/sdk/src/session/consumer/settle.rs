//! Futures for the responses to acks, nacks and lease extensions. All requests in one settlement
//! share one response.
//!
//! Invariant: every future resolves, with an error if its delivery queue ends first.

use super::member::Member;
use super::ranges::{Ranges, first_common};
use crate::error::Error;
use danube_wire::proto::stream::Settled;
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// The result of one settlement request.
#[derive(Debug, Clone)]
pub(crate) enum Outcome {
    /// The broker responded.
    Settled(Arc<Settled>),
    /// The delivery queue ended before the response arrived, which invalidated its deliveries.
    Lost(&'static str),
}

/// Holds the response to one settlement request, shared by all callers that contributed to it.
#[derive(Debug)]
pub(crate) struct Answer {
    waiting: Mutex<Waiting>,
    /// The session consumer that sends the settlement.
    member: Weak<Member>,
}

#[derive(Debug, Default)]
struct Waiting {
    outcome: Option<Outcome>,
    wakers: SmallVec<[Waker; 1]>,
    /// Whether a caller awaits the response and lingering has already been stopped.
    is_awaited: bool,
}

impl Answer {
    pub(crate) fn new(member: Weak<Member>) -> Answer {
        Answer { waiting: Mutex::default(), member }
    }

    pub(crate) fn tell(&self, outcome: Outcome) {
        let mut waiting = self.waiting.lock();
        waiting.outcome.get_or_insert(outcome);
        let wakers = std::mem::take(&mut waiting.wakers);
        drop(waiting);
        wakers.into_iter().for_each(Waker::wake);
    }

    fn poll(&self, slot: &mut usize, context: &Context<'_>) -> Poll<Outcome> {
        let mut waiting = self.waiting.lock();
        if let Some(outcome) = &waiting.outcome {
            return Poll::Ready(outcome.clone());
        }
        match waiting.wakers.get(*slot) {
            Some(own) if own.will_wake(context.waker()) => {}
            _ => {
                *slot = waiting.wakers.len();
                waiting.wakers.push(context.waker().clone());
            }
        }
        let is_awaited = std::mem::replace(&mut waiting.is_awaited, true);
        drop(waiting);
        if !is_awaited && let Some(member) = self.member.upgrade() {
            member.hurry();
        }
        Poll::Pending
    }
}

/// One caller's share of a settlement: its deliveries on one topic and the source of the result.
#[derive(Debug)]
pub(crate) struct Ticket {
    pub(crate) topic: Arc<str>,
    pub(crate) deliveries: Ranges,
    pub(crate) answer: Answering,
    slot: usize,
}

/// The source of a settlement's result.
#[derive(Debug)]
pub(crate) enum Answering {
    /// The result comes from the broker's response.
    Asked(Arc<Answer>),
    /// The result is known locally, and no request is sent.
    Known(Result<(), &'static str>),
}

impl Ticket {
    pub(crate) fn new(topic: Arc<str>, deliveries: Ranges, answer: Answering) -> Ticket {
        Ticket { topic, deliveries, answer, slot: usize::MAX }
    }

    fn lost(&self, offset: Option<u64>, why: &'static str) -> Error {
        let first = self.deliveries.iter().map(|range| range.first).min();
        let offset = offset.or(first).unwrap_or_default();
        Error::LeaseLost { topic: self.topic.to_string(), offset, why }
    }

    /// Polls for the broker's response. Fails if the settlement was not recorded or one of these
    /// deliveries is stale.
    fn poll(&mut self, context: &Context<'_>) -> Poll<Result<Option<Arc<Settled>>, Error>> {
        let outcome = match &self.answer {
            Answering::Known(Ok(())) => return Poll::Ready(Ok(None)),
            Answering::Known(Err(why)) => return Poll::Ready(Err(self.lost(None, why))),
            Answering::Asked(answer) => match answer.poll(&mut self.slot, context) {
                Poll::Ready(outcome) => outcome,
                Poll::Pending => return Poll::Pending,
            },
        };
        Poll::Ready(match outcome {
            Outcome::Lost(why) => Err(self.lost(None, why)),
            Outcome::Settled(settled) if !settled.failure.is_empty() => Err(Error::NotSettled {
                topic: self.topic.to_string(),
                reason: settled.failure.clone(),
            }),
            Outcome::Settled(settled) => {
                let mut stale = settled.stale.iter().filter_map(|stale| {
                    self.deliveries.iter().find_map(|d| first_common(d, stale))
                });
                match stale.next() {
                    None => Ok(Some(settled)),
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
/// completes when the broker has recorded it as durably as a publish on the topic.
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
    pub(crate) first: Option<Ticket>,
    pub(crate) others: Vec<Ticket>,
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
/// Resolves to the duration that the broker granted, counted from its response, or to `None` if the
/// topic does not use acknowledgements.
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
pub struct Extension(pub(crate) Ticket);

impl Future for Extension {
    type Output = Result<Option<Duration>, Error>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let ticket = &mut self.get_mut().0;
        ticket.poll(context).map(|answer| {
            let settled = answer?;
            let granted = settled.iter().flat_map(|settled| &settled.extended).find(|extended| {
                let range = extended.range.as_ref();
                range
                    .is_some_and(|r| ticket.deliveries.iter().any(|d| first_common(d, r).is_some()))
            });
            Ok(granted.map(|extended| Duration::from_millis(extended.by_ms)))
        })
    }
}
