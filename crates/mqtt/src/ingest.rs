//! Maps each MQTT publish to a broker topic, authorizes it, and queues it for storage within the
//! memory share of its principal or client network.
//!
//! Invariant: a connection that holds memory of the broker's pool never waits for more of it, so
//! connections cannot deadlock.

use crate::batcher::Batcher;
use crate::credentials::Credentials;
use crate::mailbox::{Mailbox, Sender};
use crate::packet::{Defect, Publish};
use crate::session::{Outcome, Submission};
use crate::store::{Queued, Route, Store};
use danube_broker_access::guard::StreamAuthorization;
use danube_broker_access::shares::{Account, Permit, Pool, Resource};
use danube_catalog::access::Permission;
use danube_core::{Fault, TopicName};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::future::poll_fn;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

/// The minimum memory budget for the queued messages of one topic. One tenant's share of it is
/// enough for the largest message.
const TOPIC_BYTES_MIN: u64 = 6 << 20;

pub(crate) struct Ingest {
    pub(crate) store: Arc<Store>,
    /// The memory for the queued messages of each destination topic, by topic index. The topics
    /// have equal parts of half of the broker's pool, so that a stalled one does not block others.
    /// The topic for unmapped messages has one more such part.
    topic_memory: Vec<Pool>,
    batchers: Mutex<HashMap<Credentials, Weak<Batcher>>>,
}

/// The state with which one client publishes: its authorization, the batcher that queues its
/// messages, and the mailbox that receives their outcomes.
pub(crate) struct Publisher {
    pub(crate) mailbox: Arc<Mailbox>,
    /// The memory budget for MQTT packets ([`Resource::MqttPacketBytes`]) of the client's principal
    /// or network.
    pub(crate) memory: Account,
    batcher: Arc<Batcher>,
    rights: Option<Arc<StreamAuthorization>>,
    /// The topics for which `rights` has allowed publishing. The connection ends if one of these
    /// permissions is revoked.
    allowed: Vec<AllowedTopic>,
}

struct AllowedTopic {
    index: usize,
    memory: Account,
}

/// An MQTT publish that has been admitted, and can be queued for storage.
struct Admitted {
    route: Route,
    /// The index of the publish's destination topic in [`Publisher::allowed`].
    allowed: usize,
    /// Why the message cannot go to its topic, if that is known already.
    refusal: Option<Fault>,
}

impl Publisher {
    /// Returns the publisher for the will of a disconnected client. It has no authorization state
    /// (`rights`), so that the closed connection no longer counts against its principal's quota.
    pub(crate) fn after_disconnect(self) -> Publisher {
        let mailbox = Mailbox::new(self.mailbox.sender.clone());
        Publisher { mailbox, rights: None, ..self }
    }

    /// Returns the state with which to watch the client's token after the disconnect.
    pub(crate) fn token(&self) -> Option<StreamAuthorization> {
        self.rights.as_deref().map(StreamAuthorization::without_connection)
    }
}

impl Ingest {
    pub(crate) fn new(store: Store) -> Ingest {
        let pool = store.backend.access.shares().pool(Resource::MqttPacketBytes);
        let sharers = store.configured_topics().len() as u64;
        let part = (pool.status().capacity / 2 / sharers).max(TOPIC_BYTES_MIN);
        let topic_memory =
            store.topics().map(|_| Pool::new(Resource::MqttPacketBytes, part)).collect();
        Ingest { store: Arc::new(store), topic_memory, batchers: Mutex::default() }
    }

    pub(crate) fn publisher(
        &self,
        sender: Sender,
        credentials: Credentials,
        rights: Option<Arc<StreamAuthorization>>,
    ) -> Publisher {
        let pool = self.store.backend.access.shares().pool(Resource::MqttPacketBytes);
        let memory = pool.account(&sender.holder);
        let mut all = self.batchers.lock();
        let batcher = all.get(&credentials).and_then(Weak::upgrade).unwrap_or_else(|| {
            if all.len() == all.capacity() {
                all.retain(|_, batcher| batcher.strong_count() > 0);
            }
            let batcher = Batcher::new(credentials.clone());
            all.insert(credentials, Arc::downgrade(&batcher));
            batcher
        });
        Publisher { mailbox: Mailbox::new(sender), memory, batcher, rights, allowed: Vec::new() }
    }

    /// Returns whether the client has the right to publish its will, and logs a denial. An unmapped
    /// will does not keep a device from connecting, and is authorized only when it is stored.
    pub(crate) fn allows_will(&self, publisher: &mut Publisher, will: &Publish) -> bool {
        let mapped = self.store.route(&will.topic).filter(|(route, _)| !route.is_fallback);
        let Some((route, name)) = mapped else { return true };
        let Err(fault) = self.allow(publisher, route, name) else { return true };
        self.store.report_refusal(&publisher.mailbox.sender, will, &fault);
        false
    }

    /// Checks that the client may publish to the topic `name` of `route`, and returns the topic's
    /// position in [`Publisher::allowed`]. The broker authorizes each batch again.
    fn allow(
        &self,
        publisher: &mut Publisher,
        route: Route,
        name: &TopicName,
    ) -> Result<usize, Fault> {
        if let Some(position) =
            publisher.allowed.iter().position(|topic| topic.index == route.topic)
        {
            return Ok(position);
        }
        if let Some(rights) = &publisher.rights {
            rights.allow(&self.store.backend.access, Permission::Produce, name)?;
        }
        let memory = self.topic_memory[route.topic].account(&publisher.mailbox.sender.holder);
        publisher.allowed.push(AllowedTopic { index: route.topic, memory });
        Ok(publisher.allowed.len() - 1)
    }

    /// Logs and counts a refused publish that may succeed if its client sends it again.
    fn refuse(
        &self,
        sender: &Sender,
        submission: &Submission,
        outcome: Outcome,
        fault: &Fault,
    ) -> Outcome {
        self.store.report_refusal(sender, &submission.publish, fault);
        self.store.count(outcome);
        outcome
    }

    /// Checks a publish's size, topic mapping, permission and schema, without waiting. Logs and
    /// counts a refusal.
    fn admit(
        &self,
        publisher: &mut Publisher,
        submission: &Submission,
    ) -> Result<Admitted, Outcome> {
        let store = &self.store;
        let publish = &submission.publish;
        // A client that cannot be sent an error code takes any answer for success, so its refused
        // message becomes a dead letter, if a topic can hold it.
        if let Some(defect) = publish.defect
            && (submission.is_refusable || matches!(defect, Defect::Truncated(_)))
        {
            let fault = store.explain(defect);
            return Err(store.reject_unstorable(&publisher.mailbox.sender, publish, &fault));
        }
        let Some((route, name)) = store.route(&publish.topic) else {
            store.count(Outcome::Unmapped);
            return Err(Outcome::Unmapped);
        };
        if route.is_fallback {
            store.report_unmapped(&publisher.mailbox.sender, publish, name);
        }
        let allowed = self.allow(publisher, route, name);
        let sender = &publisher.mailbox.sender;
        let allowed =
            allowed.map_err(|fault| self.refuse(sender, submission, Outcome::Denied, &fault))?;
        let checked = match publish.defect {
            Some(defect) => Err(store.explain(defect)),
            None => store.check_len(route, publish, &sender.client_id),
        };
        if let Err(fault) = &checked
            && (submission.is_refusable || !store.fits_dead_letter(route, publish, sender))
        {
            return Err(store.reject_unstorable(sender, publish, fault));
        }
        let refusal = checked.and_then(|()| store.check_payload(route, &publish.payload)).err();
        // A refused message skips the broker's publish path, so charge it to the client's publish
        // quota here.
        if let (Some(_), Some(rights)) = (&refusal, &publisher.rights) {
            rights
                .publish(&store.backend.access, 1)
                .map_err(|fault| self.refuse(sender, submission, Outcome::Failed, &fault))?;
        }
        Ok(Admitted { route, allowed, refusal })
    }

    /// Waits for memory and queues a publish for storage. `reserved` is the memory with which its
    /// packet was received, if that needed any.
    ///
    /// Returns the outcome if the publish is refused at once. Otherwise returns `None`, and the
    /// outcome arrives later in the connection's mailbox. Polls `interrupt` during the wait, and
    /// fails with its result.
    pub(crate) async fn submit(
        &self,
        publisher: &mut Publisher,
        submission: Submission,
        reserved: Option<Permit>,
        mut interrupt: impl FnMut(&mut Context<'_>, &Mailbox) -> Poll<Fault>,
    ) -> Option<Outcome> {
        let Admitted { route, allowed, refusal } = match self.admit(publisher, &submission) {
            Ok(admitted) => admitted,
            Err(outcome) => return Some(outcome),
        };
        let mailbox = Arc::clone(&publisher.mailbox);
        let reason_len = refusal.as_ref().map_or(0, |fault| fault.message.len());
        let bytes =
            (submission.publish.memory() + mailbox.sender.client_id.len() + reason_len) as u64;
        let taking = async {
            let mut interrupt = |context: &mut Context<'_>| interrupt(context, &mailbox);
            let memory = match reserved {
                Some(permit) => resize(permit, bytes)?,
                None => take(&publisher.memory, bytes, &mut interrupt).await?,
            };
            let topic_memory =
                take(&publisher.allowed[allowed].memory, bytes, &mut interrupt).await?;
            Ok::<_, Fault>((memory, topic_memory))
        };
        match taking.await {
            Ok((memory, _topic_memory)) => {
                let queued = Queued { submission, route, mailbox, refusal, memory, _topic_memory };
                publisher.batcher.push(&self.store, queued);
                None
            }
            Err(fault) => Some(self.refuse(&mailbox.sender, &submission, Outcome::Failed, &fault)),
        }
    }

    /// Publishes a client's will message, and waits until it has been stored or refused.
    pub(crate) async fn publish_will(&self, mut publisher: Publisher, publish: Publish) {
        let submission = Submission { ticket: 0, publish, is_refusable: false };
        if self.submit(&mut publisher, submission, None, |_, _| Poll::Pending).await.is_none() {
            poll_fn(|context| publisher.mailbox.poll_take(context)).await;
        }
    }
}

/// Changes the amount of `permit` to `bytes`, without waiting.
fn resize(mut permit: Permit, bytes: u64) -> Result<Permit, Fault> {
    permit.try_grow(bytes.saturating_sub(permit.amount()))?;
    permit.shrink_to(bytes);
    Ok(permit)
}

/// Takes `bytes` of `account`. If they are not free, waits until they are or `interrupt` is ready.
async fn take(
    account: &Account,
    bytes: u64,
    interrupt: &mut impl FnMut(&mut Context<'_>) -> Poll<Fault>,
) -> Result<Permit, Fault> {
    if let Some(permit) = account.take_if_free(bytes) {
        return Ok(permit);
    }
    // Boxed, to keep the future of an idle connection small.
    let mut waiting = Box::pin(account.take(bytes));
    poll_fn(|context| match waiting.as_mut().poll(context) {
        Poll::Ready(permit) => Poll::Ready(Ok(permit)),
        Poll::Pending => interrupt(context).map(Err),
    })
    .await
}
