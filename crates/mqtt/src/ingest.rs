//! Maps each MQTT publish to a broker topic, authorizes it, and queues it for storage within a
//! memory budget.

use crate::batcher::Batcher;
use crate::credentials::Credentials;
use crate::mailbox::Mailbox;
use crate::packet::Publish;
use crate::session::{Outcome, Submission};
use crate::store::{Queued, Route, Store};
use danube_broker_access::guard::StreamAuthorization;
use danube_catalog::access::Permission;
use danube_core::Fault;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::task::Context;
use tokio::sync::Semaphore;

/// Maximum memory, in bytes, of the messages that have been received and not yet stored, over all
/// connections.
const QUEUED_BYTES_MAX: usize = 32 << 20;
/// Minimum share of [`QUEUED_BYTES_MAX`] for one topic, which is enough for the largest message.
/// Each topic has its own equal share, so that a stalled topic does not block the others.
const SHARE_MIN: usize = 4 << 20;

pub(crate) struct Ingest {
    pub(crate) store: Arc<Store>,
    /// The memory budget for the queued messages of each destination topic, by topic index.
    memory: Vec<Arc<Semaphore>>,
    batchers: Mutex<HashMap<Credentials, Weak<Batcher>>>,
}

/// The state with which one client publishes: its authorization, the batcher that queues its
/// messages, and the mailbox that receives their outcomes.
pub(crate) struct Publisher {
    pub(crate) mailbox: Arc<Mailbox>,
    batcher: Arc<Batcher>,
    rights: Option<Arc<StreamAuthorization>>,
    /// The indexes of the topics for which `rights` has allowed publishing. The connection ends if
    /// one of these permissions is revoked.
    allowed: Vec<usize>,
}

impl Publisher {
    /// Returns the publisher for the will of a disconnected client. It has no authorization state
    /// (`rights`), so that the closed connection no longer counts against its principal's quota.
    pub(crate) fn after_disconnect(self) -> Publisher {
        let mailbox = Mailbox::new(Arc::clone(&self.mailbox.client_id));
        Publisher { mailbox, rights: None, ..self }
    }
}

impl Ingest {
    pub(crate) fn new(store: Store) -> Ingest {
        let share = (QUEUED_BYTES_MAX / store.topic_count()).max(SHARE_MIN);
        let memory = (0..store.topic_count()).map(|_| Arc::new(Semaphore::new(share))).collect();
        Ingest { store: Arc::new(store), memory, batchers: Mutex::default() }
    }

    pub(crate) fn publisher(
        &self,
        client_id: Arc<str>,
        credentials: Credentials,
        rights: Option<Arc<StreamAuthorization>>,
    ) -> Publisher {
        let mut all = self.batchers.lock();
        let batcher = all.get(&credentials).and_then(Weak::upgrade).unwrap_or_else(|| {
            if all.len() == all.capacity() {
                all.retain(|_, batcher| batcher.strong_count() > 0);
            }
            let batcher = Batcher::new(credentials.clone());
            all.insert(credentials, Arc::downgrade(&batcher));
            batcher
        });
        Publisher { mailbox: Mailbox::new(client_id), batcher, rights, allowed: Vec::new() }
    }

    /// Finds the broker topic that an MQTT topic maps to, and checks that the client may publish
    /// there. Fails with `Unmapped` or `Denied`. The broker authorizes each batch again.
    pub(crate) fn route(&self, publisher: &mut Publisher, topic: &str) -> Result<Route, Outcome> {
        let (route, name) = self.store.route(topic).ok_or(Outcome::Unmapped)?;
        if let Some(rights) = &publisher.rights
            && !publisher.allowed.contains(&route.topic)
        {
            if let Err(fault) = rights.allow(&self.store.backend.access, Permission::Produce, name)
            {
                self.store.report(&fault);
                return Err(Outcome::Denied);
            }
            publisher.allowed.push(route.topic);
        }
        Ok(route)
    }

    /// Checks a publish's topic mapping, permission, size and schema, without waiting. Returns its
    /// destination and, on an edge broker, the schema violation if there is one.
    fn admit(
        &self,
        publisher: &mut Publisher,
        publish: &Publish,
    ) -> Result<(Route, Option<Fault>), Outcome> {
        let refuse = |outcome| {
            move |fault: Fault| {
                self.store.report(&fault);
                outcome
            }
        };
        let route = self.route(publisher, &publish.topic)?;
        self.store
            .check_len(route, publish, &publisher.mailbox.client_id)
            .map_err(refuse(Outcome::TooLarge))?;
        let mismatch = self.store.check_payload(route, &publish.payload).err();
        // A message that violates its schema skips the broker's publish path, so charge it to the
        // client's publish quota here.
        if let (Some(_), Some(rights)) = (&mismatch, &publisher.rights) {
            rights.publish(&self.store.backend.access, 1).map_err(refuse(Outcome::Failed))?;
        }
        Ok((route, mismatch))
    }

    /// Waits for the memory budget and queues a publish for storage. Returns the outcome if the
    /// publish is refused at once. Otherwise returns `None`, and the outcome arrives later in the
    /// connection's mailbox. Calls `meanwhile` at each wake-up during the wait.
    pub(crate) async fn submit(
        &self,
        publisher: &mut Publisher,
        submission: Submission,
        mut meanwhile: impl FnMut(&mut Context<'_>, &Mailbox),
    ) -> Option<Outcome> {
        let (route, mismatch) = match self.admit(publisher, &submission.publish) {
            Ok(admitted) => admitted,
            Err(outcome) => {
                self.store.count(outcome);
                return Some(outcome);
            }
        };
        let mailbox = Arc::clone(&publisher.mailbox);
        let reason_len = mismatch.as_ref().map_or(0, |fault| fault.message.len());
        let bytes = submission.publish.memory() + mailbox.client_id.len() + reason_len;
        let mut permit =
            pin!(Arc::clone(&self.memory[route.topic]).acquire_many_owned(bytes as u32));
        let waiting = poll_fn(|context| {
            let polled = permit.as_mut().poll(context);
            if polled.is_pending() {
                meanwhile(context, &mailbox);
            }
            polled
        });
        let Ok(memory) = waiting.await else { return Some(Outcome::Failed) };
        publisher
            .batcher
            .push(&self.store, Queued { submission, route, mailbox, mismatch, memory });
        None
    }

    /// Publishes a client's will message, and waits until it has been stored or refused.
    pub(crate) async fn publish_will(&self, mut publisher: Publisher, publish: Publish) {
        let submission = Submission { ticket: 0, publish, is_refusable: false };
        if self.submit(&mut publisher, submission, |_, _| {}).await.is_none() {
            poll_fn(|context| publisher.mailbox.poll_take(context)).await;
        }
    }
}
