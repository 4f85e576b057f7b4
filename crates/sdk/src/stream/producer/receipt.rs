//! Receipts: futures for the ids of published messages. All receipts of a batch share one state.

use crate::error::Error;
use crate::message::{MessageId, PublishOrigin};
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::future::Future;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// The result of publishing a range of consecutive messages of one batch.
#[derive(Debug, Clone)]
pub(super) enum PublishOutcome {
    /// The messages are stored, starting at this offset.
    Stored(Arc<PublishOrigin>, u64),
    /// The publish failed. After a timeout the messages may still have been stored.
    Failed(Box<Error>),
}

/// The publish results of one batch, shared by its receipts.
#[derive(Debug, Default)]
pub(crate) struct BatchState(Mutex<BatchOutcomes>);

#[derive(Debug, Default)]
struct BatchOutcomes {
    /// The first publish result of the batch, stored without allocating because it usually covers
    /// all its messages.
    first: Option<(Range<u32>, PublishOutcome)>,
    others: Vec<(Range<u32>, PublishOutcome)>,
    resolved_count: u32,
    /// Final number of messages in the batch, or `None` while messages can still be added.
    count: Option<u32>,
    wakers: SmallVec<Waker, 1>,
}

impl BatchOutcomes {
    fn outcomes(&self) -> impl Iterator<Item = &(Range<u32>, PublishOutcome)> {
        self.first.iter().chain(&self.others)
    }

    fn result_at(&self, index: u32) -> Option<Result<MessageId, Error>> {
        let (range, outcome) = self.outcomes().find(|(range, _)| range.contains(&index))?;
        Some(match outcome {
            PublishOutcome::Failed(error) => Err(Error::clone(error)),
            PublishOutcome::Stored(origin, first) => Ok(MessageId {
                origin: Arc::clone(origin),
                offset: first + u64::from(index - range.start),
            }),
        })
    }

    /// Registers `waker` to be woken by the batch's next publish result. `slot` is the index at
    /// which the caller last registered, which avoids duplicates; it is updated.
    fn wait(&mut self, slot: &mut usize, waker: &Waker) {
        match self.wakers.get_mut(*slot) {
            Some(own) if own.will_wake(waker) => {}
            _ => {
                *slot = self.wakers.len();
                self.wakers.push(waker.clone());
            }
        }
    }
}

impl BatchState {
    /// Records the final number of messages in the batch.
    pub(super) fn sealed(&self, count: u32) {
        self.0.lock().count = Some(count);
    }

    /// Returns whether every message of the batch has been acknowledged or has failed.
    pub(super) fn is_resolved(&self) -> bool {
        let state = self.0.lock();
        state.count == Some(state.resolved_count)
    }

    /// Records the publish result of messages that had none yet, and wakes the tasks that wait for
    /// it.
    pub(super) fn resolve(&self, messages: Range<u32>, outcome: PublishOutcome) {
        let mut state = self.0.lock();
        state.resolved_count += messages.end - messages.start;
        match state.first {
            None => state.first = Some((messages, outcome)),
            Some(_) => state.others.push((messages, outcome)),
        }
        let wakers = std::mem::take(&mut state.wakers);
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Waits until every message of the batch has been acknowledged or has failed.
    ///
    /// # Errors
    /// Returns the error of a message that failed.
    pub(crate) async fn wait_all(&self) -> Result<(), Error> {
        let mut slot = usize::MAX;
        std::future::poll_fn(|context| {
            let mut state = self.0.lock();
            if state.count != Some(state.resolved_count) {
                state.wait(&mut slot, context.waker());
                return Poll::Pending;
            }
            let failed = state.outcomes().find_map(|(_, outcome)| match outcome {
                PublishOutcome::Failed(error) => Some(Error::clone(error)),
                PublishOutcome::Stored(..) => None,
            });
            Poll::Ready(failed.map_or(Ok(()), Err))
        })
        .await
    }
}

/// A future for the id of a published message. It resolves once the message is stored with the
/// topic's configured durability. Dropping it does not cancel the publish.
///
/// ```no_run
/// # async fn example(producer: danube_sdk::Producer) -> Result<(), danube_sdk::Error> {
/// use danube_sdk::NewMessage;
///
/// let first = producer.enqueue(NewMessage::new("one")).await?;
/// let second = producer.enqueue(NewMessage::new("two")).await?;
/// assert!(first.await?.offset() < second.await?.offset());
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "publish errors are reported only by awaiting the receipt or calling `flush`"]
pub struct Receipt {
    batch: Arc<BatchState>,
    index: u32,
    slot: usize,
}

impl Receipt {
    pub(super) fn new(batch: Arc<BatchState>, index: u32) -> Receipt {
        Receipt { batch, index, slot: usize::MAX }
    }
}

/// A future for the ids of messages that were enqueued together. It resolves once all are stored
/// with the topic's configured durability. Dropping it does not cancel the publishes.
///
/// ```no_run
/// # async fn example(producer: danube_sdk::Producer) -> Result<(), danube_sdk::Error> {
/// use danube_sdk::NewMessage;
///
/// let receipts = producer.enqueue_all(["one", "two"].map(NewMessage::new)).await?;
/// let ids = receipts.await?;
/// println!("stored {} messages, the last as {}", ids.len(), ids[1]);
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Default)]
#[must_use = "publish errors are reported only by awaiting the receipts or calling `flush`"]
pub struct Receipts {
    /// The messages whose ids have not been collected yet, as ranges of consecutive indexes within
    /// a batch.
    runs: VecDeque<(Arc<BatchState>, Range<u32>)>,
    /// Ids of the messages that are already stored.
    ids: Vec<MessageId>,
    count: usize,
    slot: usize,
}

impl Receipts {
    /// Appends the receipt of one message.
    pub(super) fn push(&mut self, receipt: Receipt) {
        let Receipt { batch, index, slot } = receipt;
        self.count += 1;
        self.slot = slot;
        match self.runs.back_mut() {
            Some((last, run)) if run.end == index && Arc::ptr_eq(last, &batch) => run.end += 1,
            _ => self.runs.push_back((batch, index..index + 1)),
        }
    }

    /// Returns the number of published messages that these receipts cover.
    ///
    /// ```no_run
    /// # fn example(receipts: danube_sdk::Receipts) {
    /// println!("{} messages were published together", receipts.len());
    /// # }
    /// ```
    pub fn len(&self) -> usize {
        self.count
    }

    /// Returns whether these receipts cover no messages.
    ///
    /// ```no_run
    /// # fn example(receipts: danube_sdk::Receipts) {
    /// assert!(!receipts.is_empty());
    /// # }
    /// ```
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }
}

impl Future for Receipts {
    /// The ids in message order, or the error of the first message that failed.
    type Output = Result<Vec<MessageId>, Error>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Receipts { runs, ids, slot, .. } = self.get_mut();
        while let Some((batch, run)) = runs.front_mut() {
            let mut state = batch.0.lock();
            while run.start < run.end {
                match state.result_at(run.start) {
                    Some(Ok(id)) => ids.push(id),
                    Some(Err(error)) => return Poll::Ready(Err(error)),
                    None => {
                        state.wait(slot, context.waker());
                        return Poll::Pending;
                    }
                }
                run.start += 1;
            }
            drop(state);
            *slot = usize::MAX;
            runs.pop_front();
        }
        Poll::Ready(Ok(std::mem::take(ids)))
    }
}

impl Future for Receipt {
    type Output = Result<MessageId, Error>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let receipt = self.get_mut();
        let mut state = receipt.batch.0.lock();
        match state.result_at(receipt.index) {
            Some(outcome) => Poll::Ready(outcome),
            None => {
                state.wait(&mut receipt.slot, context.waker());
                Poll::Pending
            }
        }
    }
}
