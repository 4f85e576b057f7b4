//! The partitions that a producer publishes to, which grow with its topic.
//!
//! Each resize appends a set to a chain, so that a publish finds the current set without a lock.

use crate::error::Error;
use crate::stream::cluster::ClusterConnections;
use crate::stream::growth::FollowedTopic;
use crate::stream::producer::{
    BatchLimits, FirstAttempt, OpenOutcome, PartitionProducer, ProducerSpec,
};
use futures::future::try_join_all;
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::sync::{Arc, OnceLock};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// Receives the outcome of the initial open of one partition.
type PendingOpen = oneshot::Receiver<Result<OpenOutcome, Error>>;

/// The set that replaces another after a resize.
type NextSet = Arc<OnceLock<PartitionSet>>;

/// The open producers for one partition count. Dropping the set closes those that it opened.
#[derive(Debug)]
pub(super) struct PartitionSet {
    producers: SmallVec<Arc<PartitionProducer>, 1>,
    /// Number of leading producers that belong to earlier sets.
    inherited: usize,
    tasks: Mutex<Vec<JoinHandle<()>>>,
    /// `None` if the producer does not follow its topic.
    next: Option<NextSet>,
}

impl PartitionSet {
    fn chain(&self) -> impl Iterator<Item = &PartitionSet> {
        std::iter::successors(Some(self), |set| set.next.as_ref()?.get())
    }

    /// Returns the producers of the newest set, in partition order.
    pub(super) fn current(&self) -> &[Arc<PartitionProducer>] {
        &self.chain().last().unwrap_or(self).producers
    }

    /// Takes the background tasks of all producers, which end when those have closed.
    pub(super) fn take_tasks(&self) -> Vec<JoinHandle<()>> {
        self.chain().flat_map(|set| std::mem::take(&mut *set.tasks.lock())).collect()
    }

    /// Starts the task that extends this set whenever `topic` grows. The caller must abort it.
    pub(super) fn follow(
        &mut self,
        opener: PartitionOpener,
        mut topic: FollowedTopic,
    ) -> JoinHandle<()> {
        let mut slot = Arc::clone(self.next.insert(NextSet::default()));
        let mut producers = self.producers.clone();
        tokio::spawn(async move {
            loop {
                let partitions = topic.grown(&opener.cluster).await;
                let Some(added) = partitions.strip_prefix(&topic.partitions[..]) else { continue };
                match opener.open(&producers, added, |_| FirstAttempt::Lookup(None)).await {
                    Ok(mut set) => {
                        let next = Arc::clone(set.next.insert(NextSet::default()));
                        producers.clone_from(&set.producers);
                        std::mem::replace(&mut slot, next).get_or_init(|| set);
                        topic.partitions = partitions;
                    }
                    Err(error) => {
                        tracing::warn!(
                            %error, topic = topic.name, "cannot open the added partitions; retrying"
                        );
                    }
                }
            }
        })
    }
}

impl Drop for PartitionSet {
    fn drop(&mut self) {
        self.producers.iter().skip(self.inherited).for_each(PartitionProducer::release);
    }
}

/// The settings with which a producer opens each partition.
pub(super) struct PartitionOpener {
    pub(super) cluster: Arc<ClusterConnections>,
    /// Holds the topic name and the producer name without a partition suffix.
    pub(super) spec: ProducerSpec,
    pub(super) limits: BatchLimits,
}

impl PartitionOpener {
    /// Opens a producer on each of the `added` partitions, which follow the `existing` ones.
    /// `first` takes a partition's name.
    pub(super) async fn open(
        &self,
        existing: &[Arc<PartitionProducer>],
        added: &[String],
        first: impl Fn(&str) -> FirstAttempt,
    ) -> Result<PartitionSet, Error> {
        // If one partition fails, dropping the set closes the others.
        let (set, opened) = self.start(existing, added, first);
        let closed = |_| Error::Closed { who: format!("topic `{}`", self.spec.topic) };
        for result in try_join_all(opened).await.map_err(closed)? {
            result?;
        }
        Ok(set)
    }

    /// Like [`open`](Self::open), but returns at once, with each added partition's pending outcome.
    pub(super) fn start(
        &self,
        existing: &[Arc<PartitionProducer>],
        added: &[String],
        first: impl Fn(&str) -> FirstAttempt,
    ) -> (PartitionSet, Vec<PendingOpen>) {
        let mut set = PartitionSet {
            producers: existing.into(),
            inherited: existing.len(),
            tasks: Mutex::default(),
            next: None,
        };
        let mut opened = Vec::new();
        for topic in added {
            let name = if **topic == *self.spec.topic {
                self.spec.name.clone()
            } else {
                format!("{}-{}", self.spec.name, set.producers.len())
            };
            let schema = self.spec.schema.clone();
            let spec = ProducerSpec { topic: topic.as_str().into(), name, schema, ..self.spec };
            let producer = PartitionProducer::new(spec, self.limits.clone());
            let (sender, receiver) = oneshot::channel();
            let task = Arc::clone(&producer).run(Arc::clone(&self.cluster), first(topic), sender);
            set.tasks.get_mut().push(tokio::spawn(task));
            set.producers.push(producer);
            opened.push(receiver);
        }
        (set, opened)
    }
}
