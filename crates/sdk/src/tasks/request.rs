//! Request-reply: submits a task and waits for its reply.
//!
//! A client shares one subscription per reply topic among all its requests, and matches replies by
//! a random, single-use correlation id. It polls the broker for a request's status only if the
//! reply is slow, so a fast exchange costs only two publishes: the request and the reply.

use super::proto;
use crate::message::{millis, now_ms};
use crate::names::{qualified, unique_name};
use crate::stream::consumer::Waiting;
use crate::topic_cache::{CachedProducer, LastReply, ReplySubscription};
use crate::{Attributes, Client, Error, FaultKind, Message, MessageId, NewMessage};
use bytes::Bytes;
use danube_core::task::{REPLY_FROM, REPLY_SUBSCRIPTION, attribute};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// Interval at which the client polls the broker for the status of a request that has no reply yet.
/// For the same time after a reply, new requests on that topic skip the check that it has a
/// consumer.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// A request with a longer timeout does not expire. The broker refuses durations of over 100 years.
const EXPIRY_MAX: Duration = Duration::from_hours(365 * 24);

/// Registration of a pending request under its correlation id. Dropping it unregisters the request.
struct ReplyWaiter(Arc<ReplySubscription>, String);

impl Drop for ReplyWaiter {
    fn drop(&mut self) {
        self.0.waiters.lock().remove(&self.1);
    }
}

impl Client {
    /// Publishes a request and waits for its reply. The arguments match those of the upstream
    /// Danube client.
    ///
    /// `reply_topic` should be a non-reliable topic (one that stores no messages). If it does not
    /// exist, it is created as one.
    ///
    /// The reply comes from the subscription `workers`, or else from the only one, unless the
    /// request [names another](NewMessage::reply_from). The request [expires](NewMessage::expires)
    /// if it has not started within `timeout`, unless it has an expiry of its own.
    ///
    /// # Errors
    /// Returns [`Error::NoResponder`], [`Error::ResponderLost`], [`Error::Failed`],
    /// [`Error::Timeout`], or any publish error.
    ///
    /// ```no_run
    /// # async fn example(client: danube_sdk::Client) -> Result<(), danube_sdk::Error> {
    /// let limit = std::time::Duration::from_secs(10);
    /// let replies = "/default/replies";
    /// let reply = client.request_reply("/default/weather", replies, "Linz", None, limit).await?;
    /// println!("{:?}", reply.payload());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn request_reply(
        &self,
        topic: &str,
        reply_topic: &str,
        payload: impl Into<Bytes>,
        attributes: Option<Attributes>,
        timeout: Duration,
    ) -> Result<Message, Error> {
        let request = NewMessage::new(payload).attributes(attributes.unwrap_or_default());
        self.request(topic, reply_topic, request, timeout).await
    }

    /// Publishes a request and waits for its reply like [`request_reply`](Self::request_reply), but
    /// takes a [`NewMessage`], which can carry task options.
    pub async fn request(
        &self,
        topic: &str,
        reply_topic: &str,
        request: NewMessage,
        timeout: Duration,
    ) -> Result<Message, Error> {
        let topic = &*qualified(topic);
        let reply_topic = &*qualified(reply_topic);
        let request = request
            .attribute(attribute::DEADLINE, now_ms().saturating_add(millis(timeout)).to_string());
        let timed_out =
            |_| Error::Timeout { doing: format!("a request on topic `{topic}`"), after: timeout };
        let _waiting = Waiting::begin();
        tokio::time::timeout(timeout, self.exchange(topic, reply_topic, request, timeout))
            .await
            .map_err(timed_out)?
    }

    async fn exchange(
        &self,
        topic: &str,
        reply_topic: &str,
        request: NewMessage,
        timeout: Duration,
    ) -> Result<Message, Error> {
        let cached = self.task_producer(topic).await?;
        let probe = self.require_responder(topic, &cached).await?;
        let request = complete(request, topic, &probe, timeout)?;
        let replies = self
            .topic_cache
            .replies
            .get(reply_topic, async { Box::pin(self.subscribe_to_replies(reply_topic)).await })
            .await?;
        if replies.reader.is_finished() {
            self.topic_cache.replies.evict(reply_topic);
            return Err(Error::refused(
                FaultKind::Retry,
                &format!("replies on `{reply_topic}`"),
                "the subscription has ended; try again",
            ));
        }
        let waiter = ReplyWaiter(replies, unique_name());
        let (reply_tx, reply) = oneshot::channel();
        waiter.0.waiters.lock().insert(waiter.1.clone(), reply_tx);
        let request = request
            .attribute(attribute::CORRELATION_ID, &waiter.1)
            .attribute(attribute::REPLY_TO, reply_topic);
        let id = self.send(&cached, request).await?;
        let reply = tokio::select! {
            biased;
            Ok(reply) = reply => reply,
            () = self.wait_until_lost(&id) => return Err(
                Error::ResponderLost { task: id.to_string() }
            ),
        };
        *cached.last_reply.lock() = Some(LastReply { at: Instant::now(), probe });
        match reply.attribute(attribute::ERROR) {
            Some(reason) => Err(Error::Failed { task: id.to_string(), reason: reason.to_owned() }),
            None => Ok(reply),
        }
    }

    /// Returns the topic's probe, or the previous one if the topic has just replied.
    async fn require_responder(
        &self,
        topic: &str,
        cached: &CachedProducer,
    ) -> Result<Arc<proto::ProbeTaskResponse>, Error> {
        if let Some(last) = &*cached.last_reply.lock()
            && last.at.elapsed() < PROBE_INTERVAL
        {
            return Ok(Arc::clone(&last.probe));
        }
        let probe = Box::pin(self.probe(topic, None)).await?;
        if !probe.has_consumers {
            return Err(Error::NoResponder { topic: topic.to_owned() });
        }
        Ok(Arc::new(probe))
    }

    /// Polls the status of the request `id`, and returns once the broker has reported twice that no
    /// reply is coming. One report is not enough, because the reply may still be in transit when
    /// the task ends.
    async fn wait_until_lost(&self, id: &MessageId) {
        let mut lost_reports = 0;
        while lost_reports < 2 {
            tokio::time::sleep(PROBE_INTERVAL).await;
            lost_reports += u32::from(
                Box::pin(self.probe(id.topic(), Some(id.offset())))
                    .await
                    .is_ok_and(|status| status.is_lost),
            );
        }
    }

    pub(super) async fn probe(
        &self,
        topic: &str,
        offset: Option<u64>,
    ) -> Result<proto::ProbeTaskResponse, Error> {
        let request = proto::ProbeTaskRequest { topic: topic.into(), offset };
        self.call_with_retry(topic, request, |mut tasks, request| async move {
            tasks.probe_task(request).await
        })
        .await
    }

    async fn subscribe_to_replies(&self, topic: &str) -> Result<ReplySubscription, Error> {
        if self.partitions(topic).await?.is_empty() {
            self.reply_producer(topic).await?;
        }
        let subscription = format!("{REPLY_SUBSCRIPTION}{}", unique_name());
        let consumer = self.consumer(topic, &subscription).exclusive().subscribe().await?;
        let waiting = Arc::<Mutex<HashMap<String, oneshot::Sender<Message>>>>::default();
        let shared_waiters = Arc::clone(&waiting);
        let reading = tokio::spawn(async move {
            while let Ok(reply) = consumer.next().await {
                drop(consumer.ack(&reply));
                if let Some(reply_tx) = reply
                    .attribute(attribute::CORRELATION_ID)
                    .and_then(|id| shared_waiters.lock().remove(id))
                {
                    // The request may have timed out.
                    let _ = reply_tx.send(reply);
                }
            }
        });
        Ok(ReplySubscription { waiters: waiting, reader: reading.abort_handle() })
    }
}

/// Adds the subscription that replies and the expiry to a request that lacks them.
fn complete(
    mut request: NewMessage,
    topic: &str,
    probe: &proto::ProbeTaskResponse,
    timeout: Duration,
) -> Result<NewMessage, Error> {
    let attributes = request.attributes_mut();
    let has_subscription = attributes.iter().any(|(name, _)| name == REPLY_FROM);
    let has_expiry = attributes.iter().any(|(name, _)| name.starts_with("x-danube-expires-"));
    if !has_subscription && probe.needs_subscription {
        return Err(Error::refused(
            FaultKind::Precondition,
            &format!("a request on topic `{topic}`"),
            "it has several subscriptions, and none is `workers`; name the one that should reply \
             with `NewMessage::reply_from`",
        ));
    }
    if !has_subscription && !probe.result_subscription.is_empty() {
        request = request.reply_from(&probe.result_subscription);
    }
    if probe.expires_requests && !has_expiry && timeout <= EXPIRY_MAX {
        request = request.expires(timeout);
    }
    Ok(request)
}
