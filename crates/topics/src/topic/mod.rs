//! Topics: one actor per topic partition owns its state; everybody else holds a [`TopicHandle`].
//!
//! The actor assigns nothing to chance: messages of its mailbox come in order, publishes go to
//! the log in that order, and the log numbers them. What this module leaves to others: which
//! topics exist (the catalog), which actor serves which name ([`crate::topics`]), and how bytes
//! are kept (the log).
//!
//! Law: nobody but the actor touches a topic's state, but for what is at its entrance, and the actor
//! never waits for anything but its own inputs. A topic's life ends when the log has answered all that
//! was written in it.

mod actor;
mod arrivals;
mod claim;
mod deps;
mod describe;
mod dispatch;
mod entrance;
mod fanout;
mod handle;
mod mailbox;
mod marks;
mod message;
mod ownership;
mod producers;
mod publish;
mod reliable;
mod stream;
mod tasks;
mod vitals;

pub(crate) use arrivals::Arrivals;
pub use claim::{Claim, Outcome, Verdict, park, words};
pub(crate) use deps::{Route, TopicDeps};
pub use describe::{SubscriptionDescription, TopicDescription};
pub(crate) use fanout::{VolatileOffsets, ephemeral};
pub use handle::{Attached, ClientHandle, Stay, TopicHandle};
pub use marks::{Mark, retention, task_keys};
pub use message::{AccessMode, BatchFault, OpenedProducer, OpenedStream, PublishBatch, Subscribe};
pub use stream::{ConsumerStream, FANOUT_LEN_MAX};
pub use stream::{Ended, QueueReader, Terms, Wire};
pub use tasks::{SeenTask, Wanted};
pub use vitals::Vital;

use arc_swap::ArcSwap;
use danube_catalog as catalog;
use danube_catalog::settings::{Limit, TopicSettings};
use danube_core::intent::Persistence;
use danube_core::{Delivery, Epoch, Fault, SubscriptionName, TopicId, TopicName, WalSyncMode};
pub use reliable::check_target;
use std::sync::Arc;
use tokio_util::task::TaskTracker;

/// What every part of a loaded topic knows of it.
#[derive(Debug)]
pub struct TopicIdentity {
    pub name: TopicName,
    pub id: TopicId,
    pub epoch: Epoch,
    pub delivery: Delivery,
    /// What holds for it now; it can change while messages pass.
    settings: ArcSwap<TopicSettings>,
    /// Writes that the log has not answered. The topic's life ends only after the last of them, so
    /// that the next one finds all that this one was told to keep.
    writes: TaskTracker,
}

impl TopicIdentity {
    fn new(
        name: &TopicName,
        topic: &catalog::Topic,
        settings: Arc<TopicSettings>,
    ) -> TopicIdentity {
        TopicIdentity {
            name: name.clone(),
            id: topic.id,
            epoch: topic.epoch,
            delivery: topic.delivery,
            settings: ArcSwap::new(settings),
            writes: TaskTracker::new(),
        }
    }

    /// One of the limits that hold now; 0 is no limit.
    fn limit(&self, limit: Limit) -> u32 {
        self.settings.load().limit(limit).value
    }

    /// What an acknowledged write survives that is made now.
    fn wal_sync_mode(&self) -> WalSyncMode {
        self.settings.load().wal_sync_mode.value
    }

    /// What it waits for then.
    fn persistence(&self) -> Persistence {
        self.settings.load().persistence.value
    }

    fn no_subscription(&self, name: &SubscriptionName) -> Fault {
        Fault::not_found(format!(
            "topic `{}` has no subscription `{name}`; subscribe first",
            self.name
        ))
    }
}
