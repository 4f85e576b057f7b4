//! The background task of a partition producer.
//!
//! One loop keeps the producer attached to the broker that serves its topic, and retries with
//! exponential backoff. The other runs the send queue's timers, so that messages time out even
//! while no broker is reachable.

use super::{Lane, Session};
use crate::error::{Error, Trouble};
use crate::session::cluster::Cluster;
use crate::session::producer::queue::Next;
use std::sync::Arc;
use std::task::Waker;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

impl Lane {
    /// Keeps the producer attached until it is closed or fails permanently. `opened` receives the
    /// result of the first attach.
    pub(crate) async fn run(
        self: Arc<Lane>,
        cluster: Arc<Cluster>,
        opened: oneshot::Sender<Result<(), Error>>,
    ) {
        tokio::select! {
            () = self.stay_attached(&cluster, opened) => {}
            () = self.keep_time() => {}
        }
        self.over(Error::Closed { who: self.who.clone() });
    }

    async fn stay_attached(
        self: &Arc<Lane>,
        cluster: &Arc<Cluster>,
        opened: oneshot::Sender<Result<(), Error>>,
    ) {
        let mut opened = Some(opened);
        let give_up_at = Instant::now() + self.timeout;
        let mut failures = 0;
        loop {
            let trouble = match self.attach(cluster).await {
                Err(trouble) => trouble,
                Ok(()) => {
                    if let Some(opened) = opened.take() {
                        // The open call may have been cancelled.
                        let _ = opened.send(Ok(()));
                    }
                    let began = Instant::now();
                    let Some(trouble) = self.session_ends().await else { return };
                    // Reset the backoff only after a long-lived attachment. Short ones count as
                    // consecutive failures.
                    if began.elapsed() > cluster.options.pause_max {
                        failures = 0;
                    }
                    trouble
                }
            };
            failures += 1;
            let (mut why, mut after) = (trouble.why().clone(), None);
            if let Trouble::Passing { after: least, .. } = trouble {
                after = Some(least.max(cluster.options.pause(failures)));
            }
            if opened.is_some() && after.is_some_and(|after| Instant::now() + after > give_up_at) {
                (why, after) = (trouble.why().clone(), None);
            }
            let Some(pause) = after else {
                tracing::warn!(error = %why, "{} failed permanently", self.who);
                self.over(why.clone());
                if let Some(opened) = opened.take() {
                    let _ = opened.send(Err(why));
                }
                return;
            };
            tracing::warn!(error = %why, ?pause, "{} is not attached; retrying", self.who);
            if self.is_done() {
                return;
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// Returns whether the producer was released and has nothing left to send.
    fn is_done(&self) -> bool {
        let inner = self.inner.lock();
        inner.is_released && inner.queue.is_empty()
    }

    async fn attach(self: &Arc<Lane>, cluster: &Arc<Cluster>) -> Result<(), Trouble> {
        let attach = async {
            let route = cluster.route(&self.spec.topic).await.map_err(Trouble::from_error)?;
            let link = cluster.link(&route);
            let outbox = {
                let mut inner = self.inner.lock();
                let Some(number) = link.add_producer(self) else {
                    let why = Error::Unreachable {
                        url: route.broker_url,
                        why: "the session just ended".to_owned(),
                    };
                    return Err(Trouble::Passing { why, after: Duration::ZERO });
                };
                inner.session = Session::Opening { link, number, is_sent: false };
                inner.mark(self, Instant::now)
            };
            outbox.into_iter().for_each(Waker::wake);
            self.opening_ends().await
        };
        match tokio::time::timeout(self.timeout, attach).await {
            Ok(attached) => attached,
            Err(_) => {
                let doing = format!("attaching {}", self.who);
                let why = Error::Timeout { doing, after: self.timeout };
                let trouble = Trouble::Passing { why, after: Duration::ZERO };
                self.leave_link(&trouble);
                Err(trouble)
            }
        }
    }

    /// Removes the producer from its session after a timeout, so that late responses are ignored.
    fn leave_link(self: &Arc<Lane>, trouble: &Trouble) {
        let left = self.inner.lock().leave(trouble.clone());
        if let Some((link, number)) = left {
            link.leave(number, self.timeout);
        }
    }

    async fn opening_ends(&self) -> Result<(), Trouble> {
        loop {
            let changed = self.changed.notified();
            match &self.inner.lock().session {
                Session::Attached { .. } => return Ok(()),
                Session::Ended(trouble) => return Err(trouble.clone()),
                _ => {}
            }
            changed.await;
        }
    }

    /// Waits until the producer is detached and returns the cause, or `None` if it was closed.
    async fn session_ends(&self) -> Option<Trouble> {
        loop {
            let changed = self.changed.notified();
            match &self.inner.lock().session {
                Session::Ended(trouble) => return Some(trouble.clone()),
                Session::Closed => return None,
                _ => {}
            }
            changed.await;
        }
    }

    /// Runs the timers for lingering, resend backoff and publish timeouts. Never returns.
    async fn keep_time(self: &Arc<Lane>) {
        loop {
            let now = Instant::now();
            let (mut next, mut left) = (None, None);
            self.step(|inner| {
                if let Next::Reopen(trouble) = inner.queue.expire(now) {
                    left = inner.leave(trouble);
                }
                next = inner.queue.next_deadline(now);
            });
            if let Some((link, number)) = left {
                link.leave(number, self.timeout);
                self.changed.notify_one();
            }
            // A message enqueued from now on cannot time out earlier than this, so enqueueing need
            // not wake the loop.
            let next = next.unwrap_or(now + self.timeout);
            tokio::select! {
                () = tokio::time::sleep_until(next.into()) => {}
                () = self.sooner.notified() => {}
            }
        }
    }
}
