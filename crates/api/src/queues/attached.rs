//! The consumers that clients drive with unary calls. Each is a task that owns a native stream, so
//! the stream authorizes it and the topic decides what it gets.
//!
//! Invariant: a client sees its consumer's messages in order and without a gap. If a response may
//! have been lost, the stream ends, as it would with a broken connection.

use super::{Attach, Attached, MessageId, Receive, ReceiveReply, Received, wire};
use crate::stream::{LocalReplies, StreamDeps, open_local};
use danube_broker_access::AccessControl;
use danube_broker_access::guard::{Caller, StreamAuthorization};
use danube_broker_access::shares::Resource;
use danube_broker_access::workers::Client;
use danube_broker_node::CALL_TIMEOUT;
use danube_core::delivery::LeaseReceipt;
use danube_core::{ConsumerId, Fault, SubscriptionId, TopicId, TopicName};
use danube_wire::convert::to_stream_position;
use danube_wire::proto::stream::{self as proto, Refusal};
use danube_wire::record::idempotency::KeySeed;
use danube_wire::stream::{BrokerFrame, ClientFrame, Delivered, Deliveries};
use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout};

/// How long a consumer stays attached without a call.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of the one consumer in its stream.
const CONSUMER: u32 = 1;

/// The mailbox of each consumer, by its topic and handle. Calls are authorized for that topic.
type Mailboxes = HashMap<(TopicName, String), mpsc::Sender<Call>>;

pub struct AttachedConsumers {
    deps: Arc<StreamDeps>,
    mailboxes: Arc<Mutex<Mailboxes>>,
}

struct Call {
    request: Receive,
    deadline: Instant,
    reply: oneshot::Sender<Result<ReceiveReply, Fault>>,
}

fn detached() -> Fault {
    Fault::retry("the consumer is not attached any more; attach it again")
}

impl AttachedConsumers {
    pub fn new(deps: Arc<StreamDeps>) -> AttachedConsumers {
        AttachedConsumers { deps, mailboxes: Arc::default() }
    }

    /// Returns the consumer's handle once it has joined `topic`.
    pub(super) async fn attach(
        &self,
        caller: Caller,
        client: Option<Client>,
        topic: TopicName,
        request: Attach,
    ) -> Result<Attached, Fault> {
        let access = Arc::clone(&self.deps.access);
        let slot = access.shares().try_take(Resource::AttachedConsumers, &caller.holder(), 1)?;
        let auth = caller.clone().into_stream_authorization();
        let (frames, replies) = open_local(&self.deps, caller, client)?;
        let mut stream = NativeStream { frames, replies };
        let joined = stream.join(&topic, open_request(&request)).await?;
        let id = ConsumerId(joined.consumer_id);
        let view = self.deps.catalog.view();
        let entry = view.topic(&topic).ok_or_else(detached)?;
        let consumer = Consumer {
            stream,
            id,
            topic: topic.clone(),
            topic_id: entry.id,
            subscription: entry.subscriptions.get(&request.subscription).map(|record| record.id),
            key_seed: KeySeed::parse(&joined.key_seed),
            ready: VecDeque::new(),
            granted: 0,
            returned: 0,
            recalled: 0,
        };
        // Random, so that no handle of an earlier attachment or another broker is valid.
        let handle = format!("{:016x}", RandomState::new().hash_one(id.0));
        let key = (topic, handle.clone());
        let mailboxes = Arc::clone(&self.mailboxes);
        let (mailbox, calls) = mpsc::channel(1);
        mailboxes.lock().insert(key.clone(), mailbox);
        let stopping = self.deps.stopping.clone();
        tokio::spawn(async move {
            stopping.run_until_cancelled(consumer.run(calls, &auth, &access)).await;
            mailboxes.lock().remove(&key);
            drop(slot);
        });
        let kind = wire::parse_type(joined.r#type)?;
        Ok(Attached::Consumer { handle, kind, warning: joined.warning, knows_starts: true })
    }

    pub(super) async fn receive(
        &self,
        request: Receive,
        deadline: Instant,
    ) -> Result<ReceiveReply, Fault> {
        let key = (request.topic.clone(), request.handle.clone());
        let mailbox = self.mailboxes.lock().get(&key).cloned();
        let mailbox = mailbox.ok_or_else(|| {
            Fault::not_found("this topic has no consumer with this handle; attach it again")
        })?;
        let (reply, response) = oneshot::channel();
        mailbox.send(Call { request, deadline, reply }).await.map_err(|_| detached())?;
        response.await.map_err(|_| detached())?
    }
}

fn open_request(request: &Attach) -> proto::OpenConsumer {
    let worker = request.worker;
    proto::OpenConsumer {
        subscription: request.subscription.to_string(),
        consumer_name: request.consumer.to_string(),
        r#type: request.kind.map(wire::encode_type),
        key_filters: request.key_filters.clone(),
        start: request.start.map(to_stream_position),
        reports_starts: request.reports_starts,
        retry: request.retry.map(wire::encode_retry),
        concurrency: worker.map_or(0, |worker| worker.concurrency.get()),
        isolates_suspects: request.isolates_suspects,
        has_other_topics: request.has_other_topics,
        is_default_subscription: worker.is_some_and(|worker| worker.is_default_subscription),
        has_default_concurrency: worker.is_some_and(|worker| worker.has_default_concurrency),
        runs_workflows: worker.is_some_and(|worker| worker.runs_workflows),
        ..Default::default()
    }
}

struct NativeStream {
    frames: mpsc::Sender<ClientFrame>,
    replies: LocalReplies,
}

impl NativeStream {
    /// Ignores an ended stream, whose replies give the reason.
    async fn send(&mut self, rest: proto::ClientFrame) {
        let _ = self.frames.send(ClientFrame { rest, ..Default::default() }).await;
    }

    /// Returns the next frame, or the reason for which the consumer has left its topic.
    async fn next_frame(&mut self) -> Result<BrokerFrame, Fault> {
        NativeStream::unless_left(self.replies.next_frame().await?)
    }

    /// Like [`next_frame`](Self::next_frame), but takes no deliveries.
    async fn next_responses(&mut self) -> Result<BrokerFrame, Fault> {
        NativeStream::unless_left(self.replies.next_responses().await?)
    }

    fn unless_left(frame: Option<BrokerFrame>) -> Result<BrokerFrame, Fault> {
        let mut frame = frame.ok_or_else(detached)?;
        let Some(left) = frame.rest.left.pop() else { return Ok(frame) };
        Err(match left.why() {
            Refusal::Retry | Refusal::Moved => Fault::retry(left.reason),
            Refusal::Overloaded => Fault::exhausted(left.reason),
            Refusal::NotFound => Fault::not_found(left.reason),
            Refusal::Invalid => Fault::invalid(left.reason),
            _ => Fault::precondition(left.reason),
        })
    }

    async fn join(
        &mut self,
        topic: &TopicName,
        open: proto::OpenConsumer,
    ) -> Result<proto::Joined, Fault> {
        self.send(proto::ClientFrame {
            open_consumers: vec![proto::OpenConsumer { consumer: CONSUMER, ..open }],
            joins: vec![proto::Join { consumer: CONSUMER, topics: vec![topic.to_string()] }],
            // The size of a frame bounds the bytes of a response.
            credits: vec![proto::Credit { consumer: CONSUMER, messages: 0, bytes: 1 << 62 }],
            ..Default::default()
        })
        .await;
        loop {
            if let Some(joined) = self.next_frame().await?.rest.joined.pop() {
                return Ok(joined);
            }
        }
    }

    async fn close(&mut self) -> Result<(), Fault> {
        let close_consumers = vec![proto::CloseConsumer { consumer: CONSUMER }];
        self.send(proto::ClientFrame { close_consumers, ..Default::default() }).await;
        while self.next_frame().await?.rest.consumers_closed.is_empty() {}
        Ok(())
    }
}

struct Consumer {
    stream: NativeStream,
    id: ConsumerId,
    topic: TopicName,
    topic_id: TopicId,
    /// `None` for a reply subscription, which the catalog does not have.
    subscription: Option<SubscriptionId>,
    key_seed: Option<KeySeed>,
    /// The rest of at most one frame.
    ready: VecDeque<Received>,
    /// The total credit given to the stream.
    granted: u64,
    /// The total number of messages in responses.
    returned: u64,
    /// The total number of messages that the stream had delivered before its last recall.
    recalled: u64,
}

impl Consumer {
    async fn run(
        mut self,
        mut calls: mpsc::Receiver<Call>,
        auth: &StreamAuthorization,
        access: &AccessControl,
    ) {
        let mut next: Option<Call> = None;
        loop {
            if next.is_none() {
                next = tokio::select! {
                    biased;
                    call = timeout(IDLE_TIMEOUT, calls.recv()) => call.ok().flatten(),
                    _ = auth.ended(access) => None,
                };
            }
            let Some(Call { request, deadline, mut reply }) = next.take() else { return };
            if request.close {
                let closed = timeout(CALL_TIMEOUT, self.stream.close()).await;
                let closed = closed.unwrap_or_else(|_| Err(detached()));
                return drop(reply.send(closed.map(|()| ReceiveReply::default())));
            }
            let result = tokio::select! {
                biased;
                () = reply.closed() => return,
                result = self.take(&request) => result,
                newer = calls.recv() => {
                    next = newer;
                    Ok(Vec::new())
                }
                () = sleep_until(deadline) => Ok(Vec::new()),
                fault = auth.ended(access) => Err(fault),
            };
            let has_ended = result.is_err();
            let result = result.map(|messages| ReceiveReply { messages, recalled: self.recalled });
            if reply.send(result).is_err() || has_ended {
                return;
            }
        }
    }

    /// Waits for at least one message, or a recall. Cancelling it loses neither.
    async fn take(&mut self, request: &Receive) -> Result<Vec<Received>, Fault> {
        if request.max == 0 {
            loop {
                let frame = self.stream.next_responses().await?;
                if self.note_recall(&frame) {
                    return Ok(Vec::new());
                }
            }
        }
        if request.received != self.returned {
            return Err(Fault::not_found(format!(
                "`received` is {}, but {} messages were sent; attach the consumer again",
                request.received, self.returned
            )));
        }
        let missing = (self.returned + u64::from(request.max)).saturating_sub(self.granted);
        if missing > 0 {
            let credit = proto::Credit { consumer: CONSUMER, messages: missing as u32, bytes: 0 };
            let frame = proto::ClientFrame { credits: vec![credit], ..Default::default() };
            self.stream.send(frame).await;
            self.granted += missing;
        }
        while self.ready.is_empty() {
            let frame = self.stream.next_frame().await?;
            let is_recall = self.note_recall(&frame);
            frame.deliveries.into_iter().for_each(|deliveries| self.buffer(deliveries));
            if is_recall {
                break;
            }
        }
        let count = self.ready.len().min(request.max as usize);
        self.returned += count as u64;
        Ok(self.ready.drain(..count).collect())
    }

    /// Returns whether `frame` has a recall, which applies to the deliveries of earlier frames.
    fn note_recall(&mut self, frame: &BrokerFrame) -> bool {
        let is_recall = !frame.rest.recalls.is_empty();
        if is_recall {
            self.recalled = self.returned + self.ready.len() as u64;
        }
        is_recall
    }

    fn buffer(&mut self, Deliveries { epoch, lease_ms, messages, .. }: Deliveries) {
        let topic = self.topic_id;
        let consumer = self.id;
        for Delivered { offset, attempt, terms, record } in messages {
            let receipt = self.subscription.filter(|_| lease_ms > 0).map(|subscription| {
                LeaseReceipt { topic, subscription, consumer, offset, attempt, epoch }
            });
            self.ready.push_back(Received {
                id: MessageId { topic: self.topic.clone(), topic_id: topic, offset },
                receipt,
                attempt,
                lease_ms,
                terms,
                message: record.to_native(),
                key_seed: self.key_seed,
            });
        }
    }
}
