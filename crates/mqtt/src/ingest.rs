//! Maps and authorizes a connection's publishes, and queues them within a memory budget.

use crate::credentials::Credentials;
use crate::lanes::Lanes;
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

/// Maximum memory of the messages that have been received and not yet stored, over all connections.
const QUEUED_BYTES_MAX: usize = 32 << 20;
/// Each topic has an equal share, so that a stalled one holds up no other. The longest message fits in this.
const SHARE_MIN: usize = 4 << 20;

pub(crate) struct Ingest {
    pub(crate) store: Arc<Store>,
    /// The share of each topic.
    memory: Vec<Arc<Semaphore>>,
    lanes: Mutex<HashMap<Credentials, Weak<Lanes>>>,
}

/// One client's way into the topics.
pub(crate) struct Publisher {
    pub(crate) mailbox: Arc<Mailbox>,
    lanes: Arc<Lanes>,
    rights: Option<Arc<StreamAuthorization>>,
    /// The topics that `rights` has allowed. The connection ends if that changes.
    allowed: Vec<usize>,
}

impl Publisher {
    /// Keeps what a will needs. That excludes the connection's share of its principal's quota.
    pub(crate) fn after_disconnect(self) -> Publisher {
        let mailbox = Mailbox::new(Arc::clone(&self.mailbox.client_id));
        Publisher { mailbox, rights: None, ..self }
    }
}

impl Ingest {
    pub(crate) fn new(store: Store) -> Ingest {
        let share = (QUEUED_BYTES_MAX / store.topic_count()).max(SHARE_MIN);
        let memory = (0..store.topic_count()).map(|_| Arc::new(Semaphore::new(share))).collect();
        Ingest { store: Arc::new(store), memory, lanes: Mutex::default() }
    }

    pub(crate) fn publisher(
        &self,
        client_id: Arc<str>,
        credentials: Credentials,
        rights: Option<Arc<StreamAuthorization>>,
    ) -> Publisher {
        let mut all = self.lanes.lock();
        let lanes = all.get(&credentials).and_then(Weak::upgrade).unwrap_or_else(|| {
            if all.len() == all.capacity() {
                all.retain(|_, lanes| lanes.strong_count() > 0);
            }
            let lanes = Lanes::new(credentials.clone());
            all.insert(credentials, Arc::downgrade(&lanes));
            lanes
        });
        Publisher { mailbox: Mailbox::new(client_id), lanes, rights, allowed: Vec::new() }
    }

    /// Fails with `Unmapped` or `Denied`. The broker authorizes each batch again.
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

    /// Makes the checks that need no waiting. Returns the route, and why the edge's schema refuses the message.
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
        // The broker charges the quota only for the messages that reach it.
        if let (Some(_), Some(rights)) = (&mismatch, &publisher.rights) {
            rights.publish(&self.store.backend.access, 1).map_err(refuse(Outcome::Failed))?;
        }
        Ok((route, mismatch))
    }

    /// Waits for memory and queues a publish, whose outcome then goes to the mailbox. Otherwise it
    /// returns the outcome. While it waits, it calls `meanwhile` at each wake-up.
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
        publisher.lanes.push(&self.store, Queued { submission, route, mailbox, mismatch, memory });
        None
    }

    /// Publishes a will, and waits for the outcome.
    pub(crate) async fn publish_will(&self, mut publisher: Publisher, publish: Publish) {
        let submission = Submission { ticket: 0, publish, is_refusable: false };
        if self.submit(&mut publisher, submission, |_, _| {}).await.is_none() {
            poll_fn(|context| publisher.mailbox.poll_take(context)).await;
        }
    }
}
