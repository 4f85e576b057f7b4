//! Follows a topic that stores no messages.
//!
//! The stream attaches a consumer to each partition, so the permissions, limits and bounded queues
//! of consumers apply. Its subscription is ephemeral: it is never stored, and ends with the
//! consumer. Events have no id, because there is no position to resume from.

use super::{CONCURRENT_CALLS_MAX, GROWTH_CHECK_INTERVAL, Start};
use crate::api::call::Call;
use crate::api::event_stream::{self, KEEPALIVE, KEEPALIVE_MS};
use crate::api::json::messages::Message;
use crate::api::response::json_line;
use crate::backend::Backend;
use axum::response::Response;
use danube_broker_access::budget::{CallBudget, Unread};
use danube_broker_access::guard::CallContext;
use danube_broker_access::shares::{Permit, Resource};
use danube_broker_api::queues::{Attach, Attached, Operation, PullSource, Receive, Received};
use danube_core::name::ConsumerName;
use danube_core::task::REPLY_SUBSCRIPTION;
use danube_core::{Fault, FaultKind, Position, SubscriptionName, SubscriptionType, TopicName};
use futures::stream::FuturesUnordered;
use futures::{StreamExt as _, stream};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

const CONSUMER_NAME: &str = "events";
/// The most messages of one response from a consumer.
const RECEIVE_MAX: u32 = 1_000;
/// How long one call waits for a message.
const WAIT_MS: u64 = 30_000;

/// The part of a stream that runs in a task of its own, so that it can detach its consumers after
/// the client has gone.
struct LiveStream {
    backend: Arc<Backend>,
    credentials: CallContext,
    budget: CallBudget,
    topic: TopicName,
    subscription: SubscriptionName,
    pages: mpsc::Sender<Unread>,
}

/// The handle of the stream's consumer on each partition.
type Handles = BTreeMap<TopicName, String>;

pub(super) async fn open(call: &Call, topic: TopicName, begin: Start) -> Result<Response, Fault> {
    let checked = match begin {
        Start::From(Position::Latest) => Ok(()),
        _ => Err(Fault::precondition(format!(
            "topic `{topic}` keeps no messages, so a stream has only those that are published \
             while it is open; send neither `from` nor `Last-Event-ID`"
        ))),
    };
    call.backend.well_formed(Operation::Attach, &call.name, &call.credentials, checked).await?;
    let random = RandomState::new().hash_one(&topic);
    let (pages, unsent) = mpsc::channel(1);
    let live = LiveStream {
        backend: Arc::clone(&call.backend),
        credentials: call.credentials.clone(),
        budget: CallBudget::of(&call.backend.access, &call.credentials)?,
        topic,
        subscription: SubscriptionName::parse(&format!(
            "{REPLY_SUBSCRIPTION}events-{random:016x}"
        ))?,
        pages,
    };
    let (opened, has_opened) = oneshot::channel();
    tokio::spawn(live.run(opened));
    let permits = has_opened.await.map_err(|_| Fault::retry("the broker is stopping"))??;
    let pages = stream::unfold((unsent, permits), |(mut unsent, permits)| async move {
        let page = timeout(Duration::from_millis(KEEPALIVE_MS), unsent.recv()).await;
        let page = page.unwrap_or_else(|_| Some(Unread::uncounted(KEEPALIVE.into())))?;
        Some((page, (unsent, permits)))
    });
    Ok(event_stream::respond(pages))
}

/// The shares of the broker's limits that a stream has besides those of its consumers.
struct StreamPermits {
    _watcher: Permit,
    _buffers: Permit,
}

impl LiveStream {
    async fn run(self, opened: oneshot::Sender<Result<StreamPermits, Fault>>) {
        let mut handles = Handles::new();
        let permits = self.attach_all(&mut handles).await.and_then(|_| self.take_permits());
        if let Err(fault) = permits {
            self.detach_all(&handles).await;
            // The client may have gone.
            return drop(opened.send(Err(fault)));
        }
        drop(opened.send(permits));
        let is_partitioned = !handles.contains_key(&self.topic);
        let mut relays: FuturesUnordered<_> =
            handles.clone().into_iter().map(|(name, handle)| self.relay(name, handle)).collect();
        let fault = loop {
            tokio::select! {
                () = self.pages.closed() => break None,
                Some(fault) = relays.next() => break fault,
                () = sleep(GROWTH_CHECK_INTERVAL), if is_partitioned => {}
            }
            match self.attach_all(&mut handles).await {
                Ok(added) => {
                    relays.extend(added.into_iter().map(|(name, handle)| self.relay(name, handle)));
                }
                Err(fault) => break Some(fault),
            }
        };
        let Some(fault) = fault else { return self.detach_all(&handles).await };
        // A relay that waits for its turn to send would hold back the last event.
        drop(relays);
        let last_event = Unread::uncounted(event_stream::error_event(fault).into());
        // The send fails if the client has gone.
        let _ = tokio::join!(self.pages.send(last_event), self.detach_all(&handles));
    }

    fn take_permits(&self) -> Result<StreamPermits, Fault> {
        let access = &self.backend.access;
        Ok(StreamPermits {
            _watcher: access.shares().try_take(Resource::Watchers, self.budget.holder(), 1)?,
            _buffers: self.budget.open_event_stream(access)?,
        })
    }

    /// Attaches to the partitions that `handles` lacks, and returns their handles. After a failure,
    /// `handles` has all that were attached.
    async fn attach_all(&self, handles: &mut Handles) -> Result<Handles, Fault> {
        let mut missing = self.backend.catalog.view().partitions(&self.topic);
        if missing.is_empty() {
            return Err(self.deleted());
        }
        missing.retain(|name| !handles.contains_key(name));
        let mut added = Handles::new();
        for names in missing.chunks(CONCURRENT_CALLS_MAX) {
            let results =
                futures::future::join_all(names.iter().map(|name| self.attach(name))).await;
            let mut failure = None;
            for (name, result) in names.iter().zip(results) {
                match result {
                    Ok(handle) => {
                        handles.insert(name.clone(), handle.clone());
                        added.insert(name.clone(), handle);
                    }
                    Err(fault) => failure = Some(fault),
                }
            }
            failure.map_or(Ok(()), Err)?;
        }
        Ok(added)
    }

    async fn attach(&self, partition: &TopicName) -> Result<String, Fault> {
        let request = Attach {
            source: PullSource::Topic(partition.clone()),
            subscription: self.subscription.clone(),
            consumer: ConsumerName::parse(CONSUMER_NAME)?,
            kind: Some(SubscriptionType::Exclusive),
            isolates_suspects: false,
            key_filters: Vec::new(),
            reports_starts: false,
            worker: None,
            retry: None,
            is_refresh: false,
            splits_pattern: false,
            has_other_topics: false,
            start: None,
            create_as: None,
        };
        match self.backend.queues.attach(&self.credentials, request).await? {
            Attached::Consumer { handle, .. } => Ok(handle),
            Attached::Topics { .. } => Err(self.deleted()),
        }
    }

    fn deleted(&self) -> Fault {
        Fault::not_found(format!("topic `{}` was deleted", self.topic))
    }

    /// Passes one partition's messages to the client. Returns the error that ends the stream, or
    /// `None` if the client has gone.
    async fn relay(&self, topic: TopicName, handle: String) -> Option<Fault> {
        let mut request = Receive {
            topic,
            handle,
            received: 0,
            max: RECEIVE_MAX,
            wait_ms: WAIT_MS,
            close: false,
        };
        loop {
            let messages = match self.receive(request.clone()).await {
                Ok(messages) if messages.is_empty() => continue,
                Ok(messages) => messages,
                Err(fault) => return Some(self.explain(fault).await),
            };
            request.received += messages.len() as u64;
            let lens = messages.iter().map(|received| received.message.payload.len());
            self.budget.pace(lens.sum()).await;
            let mut text: String = messages.into_iter().map(message_event).collect();
            text.shrink_to_fit();
            // A client without memory for them misses these messages, like any slow consumer.
            if let Some(page) = self.budget.count_chunk(text.into(), None) {
                self.pages.send(page).await.ok()?;
            }
        }
    }

    async fn receive(&self, request: Receive) -> Result<Vec<Received>, Fault> {
        let receiving =
            async { Ok(self.backend.queues.receive(&self.credentials, request).await?) };
        Ok(self.backend.unless_stopping(receiving).await?.messages)
    }

    /// Distinguishes a deleted topic from a consumer that was detached, because the client did not
    /// read for a long time or the topic has moved.
    async fn explain(&self, fault: Fault) -> Fault {
        if fault.kind != FaultKind::NotFound {
            return fault;
        }
        self.backend.catalog.catch_up().await;
        if self.backend.catalog.view().partitions(&self.topic).is_empty() {
            return self.deleted();
        }
        Fault::retry(format!("the stream of topic `{}` was interrupted; connect again", self.topic))
    }

    async fn detach_all(&self, handles: &Handles) {
        let close = |(topic, handle): (TopicName, String)| async move {
            let request = Receive { topic, handle, received: 0, max: 0, wait_ms: 0, close: true };
            // After a failure, the consumer has ended already, or does so when it is idle.
            drop(self.receive(request).await);
        };
        stream::iter(handles.clone()).for_each_concurrent(CONCURRENT_CALLS_MAX, close).await;
    }
}

fn message_event(Received { id, message, .. }: Received) -> String {
    format!("data: {}\n", json_line(&Message::new(id.topic.as_str(), id.offset.0, message)))
}
