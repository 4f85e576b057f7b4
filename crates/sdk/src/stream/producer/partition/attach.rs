//! The background task of a partition producer.
//!
//! One loop keeps the producer open on the broker that serves its topic, and reconnects with
//! exponential backoff. A second loop runs the send queue's timers, so that messages time out even
//! while no broker is reachable.

use super::{OpenMode, PartitionProducer, ProducerAttachment};
use crate::error::{Error, StreamFailure};
use crate::stream::broker_stream::BrokerStream;
use crate::stream::cluster::{BrokerRoute, ClusterConnections};
use crate::stream::producer::queue::QueueAction;
use danube_core::Reason;
use danube_wire::proto::stream::{Locate, PartitionOwner};
use futures::future::{BoxFuture, Shared};
use std::sync::Arc;
use std::task::Waker;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// How a producer finds its broker for the initial open. Later attempts use a lookup.
#[derive(Clone)]
pub(crate) enum FirstAttempt {
    /// A single request on this stream, whose outcome is reported whatever it is.
    Only(Arc<BrokerStream>, OpenMode),
    /// A request to the presumed owner, which may redirect the producer.
    At(BrokerRoute),
    /// A lookup.
    Lookup(Option<AbandonedOpen>),
}

/// An unanswered open request. It could fence or exclude its replacement, which therefore waits for
/// it before opening on the same broker.
#[derive(Clone)]
pub(crate) struct AbandonedOpen {
    pub(crate) broker_url: String,
    /// Completes when the request has failed, or its producer has been closed again.
    pub(crate) ended: Shared<BoxFuture<'static, ()>>,
}

/// The outcome of an open request that was not refused.
pub(crate) enum OpenOutcome {
    Opened,
    Located(Vec<PartitionOwner>),
}

impl PartitionProducer {
    /// Runs the producer's background task, which keeps it connected to its topic's broker until it
    /// is closed or fails permanently. `opened` receives the result of the initial open.
    pub(crate) async fn run(
        self: Arc<PartitionProducer>,
        cluster: Arc<ClusterConnections>,
        first: FirstAttempt,
        opened: oneshot::Sender<Result<OpenOutcome, Error>>,
    ) {
        tokio::select! {
            () = self.stay_attached(&cluster, first, opened) => {}
            () = self.run_timers() => {}
        }
        self.fail(Error::Closed { who: self.description.clone() });
    }

    async fn stay_attached(
        self: &Arc<PartitionProducer>,
        cluster: &Arc<ClusterConnections>,
        mut attempt: FirstAttempt,
        opened: oneshot::Sender<Result<OpenOutcome, Error>>,
    ) {
        let mut opened = Some(opened);
        let give_up_at = Instant::now() + self.timeout;
        let mut failures = 0;
        loop {
            let attached = self.attach(cluster, &attempt).await;
            let is_only_attempt = matches!(attempt, FirstAttempt::Only(..));
            if !matches!(attempt, FirstAttempt::Lookup(_)) {
                attempt = FirstAttempt::Lookup(None);
            }
            if is_only_attempt && !matches!(attached, Ok(OpenOutcome::Opened)) {
                if let Some(opened) = opened.take() {
                    let _ = opened.send(attached.map_err(|failure| failure.error().clone()));
                }
                return;
            }
            let failure = match attached {
                Ok(OpenOutcome::Located(owners)) => {
                    // Follow one redirect only: brokers can name each other while a topic moves.
                    let route = owners.first().and_then(BrokerRoute::of_owner);
                    if let Some(route) = route.filter(|_| failures == 0) {
                        attempt = FirstAttempt::At(route);
                    }
                    failures += 1;
                    continue;
                }
                Err(failure) => {
                    self.inner.lock().queue.open_failed(failure.error());
                    failure
                }
                Ok(OpenOutcome::Opened) => {
                    if let Some(opened) = opened.take() {
                        // The open call may have been cancelled.
                        let _ = opened.send(Ok(OpenOutcome::Opened));
                    }
                    let attached_at = Instant::now();
                    let Some(failure) = self.wait_until_detached().await else { return };
                    if failure.error().reason_code() == Reason::PartitionsAdded {
                        continue;
                    }
                    // Reset the backoff only after a long-lived attachment. Short ones count as
                    // consecutive failures.
                    if attached_at.elapsed() > cluster.options.backoff_max {
                        failures = 0;
                    }
                    failure
                }
            };
            failures += 1;
            let mut why = failure.error().clone();
            let mut after = None;
            if let StreamFailure::Transient { after: min_delay, .. } = failure {
                after = Some(min_delay.max(cluster.options.backoff(failures)));
            }
            if opened.is_some() && after.is_some_and(|after| Instant::now() + after > give_up_at) {
                why = failure.error().clone();
                after = None;
            }
            let Some(backoff) = after else {
                tracing::warn!(error = %why, "{} failed permanently", self.description);
                self.fail(why.clone());
                if let Some(opened) = opened.take() {
                    let _ = opened.send(Err(why));
                }
                return;
            };
            tracing::warn!(
                error = %why, ?backoff, "{} is disconnected; reconnecting", self.description
            );
            if self.inner.lock().is_done() {
                return;
            }
            tokio::time::sleep(backoff).await;
        }
    }

    async fn attach(
        self: &Arc<PartitionProducer>,
        cluster: &Arc<ClusterConnections>,
        attempt: &FirstAttempt,
    ) -> Result<OpenOutcome, StreamFailure> {
        let attach = async {
            let (stream, mode) = match attempt {
                FirstAttempt::Only(stream, mode) => (Arc::clone(stream), *mode),
                FirstAttempt::At(route) => (
                    cluster.stream(route),
                    OpenMode { locate: Locate::IfNeeded, task_queue: false },
                ),
                FirstAttempt::Lookup(abandoned) => {
                    // Boxed, because this task would otherwise keep the lookup's memory for life.
                    let route = Box::pin(cluster.route(&self.spec.topic)).await;
                    let route = route.map_err(StreamFailure::from_error)?;
                    if let Some(abandoned) = abandoned
                        && cluster.stream(&route).broker_url() == abandoned.broker_url
                    {
                        abandoned.ended.clone().await;
                    }
                    (cluster.stream(&route), OpenMode::default())
                }
            };
            let outbox = {
                let mut inner = self.inner.lock();
                let Some(number) = stream.add_producer(self) else {
                    let why = Error::Unreachable {
                        url: stream.broker_url().to_owned(),
                        why: "the session just ended".to_owned(),
                    };
                    return Err(StreamFailure::Transient { why, after: Duration::ZERO });
                };
                inner.attachment =
                    ProducerAttachment::Opening { stream, number, is_sent: false, mode };
                inner.mark_ready(self, Instant::now)
            };
            outbox.into_iter().for_each(Waker::wake);
            self.wait_until_opened().await
        };
        match tokio::time::timeout(self.timeout, attach).await {
            Ok(attached) => attached,
            Err(_) => {
                let doing = format!("attaching {}", self.description);
                let why = Error::Timeout { doing, after: self.timeout };
                let failure = StreamFailure::Transient { why, after: Duration::ZERO };
                self.leave_stream(&failure);
                Err(failure)
            }
        }
    }

    /// Removes the producer from its stream after a timeout, so that late responses are ignored.
    fn leave_stream(self: &Arc<PartitionProducer>, failure: &StreamFailure) {
        let left = self.inner.lock().leave(failure.clone());
        if let Some((stream, number)) = left {
            stream.leave_producer(number, self.timeout);
        }
    }

    async fn wait_until_opened(&self) -> Result<OpenOutcome, StreamFailure> {
        loop {
            let changed = self.changed.notified();
            match &self.inner.lock().attachment {
                ProducerAttachment::Attached { .. } => return Ok(OpenOutcome::Opened),
                ProducerAttachment::Located(owners) => {
                    return Ok(OpenOutcome::Located(owners.clone()));
                }
                ProducerAttachment::Ended(failure) => return Err(failure.clone()),
                _ => {}
            }
            changed.await;
        }
    }

    /// Waits until the producer loses its stream to the broker and returns the cause, or `None`
    /// if the producer was closed normally.
    async fn wait_until_detached(&self) -> Option<StreamFailure> {
        loop {
            let changed = self.changed.notified();
            match &self.inner.lock().attachment {
                ProducerAttachment::Ended(failure) => return Some(failure.clone()),
                ProducerAttachment::Closed => return None,
                _ => {}
            }
            changed.await;
        }
    }

    /// Runs the timers for lingering, resend backoff and publish timeouts. Never returns.
    async fn run_timers(self: &Arc<PartitionProducer>) {
        loop {
            let now = Instant::now();
            let mut next = None;
            let mut left = None;
            self.update(|inner| {
                if let QueueAction::Reopen(failure) = inner.queue.expire(now) {
                    left = inner.leave(failure);
                }
                next = inner.queue.next_deadline(now);
            });
            if let Some((stream, number)) = left {
                stream.leave_producer(number, self.timeout);
                self.changed.notify_one();
            }
            // A message enqueued from now on cannot time out earlier than this, so enqueueing need
            // not wake the loop.
            let next = next.unwrap_or(now + self.timeout);
            tokio::select! {
                () = tokio::time::sleep_until(next.into()) => {}
                () = self.deadline_changed.notified() => {}
            }
        }
    }
}
