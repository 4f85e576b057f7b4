//! The partitions that a producer publishes to, which grow with its topic.
//!
//! Each resize appends a set to a chain, so that a publish finds the current set without a lock.

use crate::error::Error;
use crate::stream::cluster::ClusterConnections;
use crate::stream::growth::FollowedTopic;
use crate::stream::producer::{
    BatchLimits, FirstAttempt, Following, OpenOutcome, PartitionProducer, ProducerSpec, reroute,
};
use futures::future::try_join_all;
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::sync::{Arc, OnceLock};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// Receives the outcome of the initial open of one partition.
type PendingOpen = oneshot::Receiver<Result<OpenOutcome, Error>>;

/// The open producers for one partition count. Dropping the set closes those that it opened.
#[derive(Debug)]
pub(super) struct PartitionSet {
    producers: SmallVec<Arc<PartitionProducer>, 1>,
    /// Number of leading producers that belong to earlier sets.
    inherited: usize,
    tasks: Mutex<Vec<JoinHandle<()>>>,
    /// The set that has replaced this one after a resize.
    next: OnceLock<Box<PartitionSet>>,
}

/// The task that follows a producer's topic. Once this is dropped, the task ends when the
/// outstanding messages have their results, because those may still have to be rerouted.
#[derive(Debug)]
pub(super) struct Follower {
    task: JoinHandle<()>,
    _in_use: oneshot::Sender<()>,
}

impl Follower {
    pub(super) async fn stop(self) {
        self.task.abort();
        let _ = self.task.await;
    }
}

impl PartitionSet {
    fn chain(&self) -> impl Iterator<Item = &PartitionSet> {
        std::iter::successors(Some(self), |set| set.next.get().map(Box::as_ref))
    }

    fn newest(&self) -> &PartitionSet {
        self.chain().last().unwrap_or(self)
    }

    /// Returns the producers of the newest set, in partition order.
    pub(super) fn current(&self) -> &[Arc<PartitionProducer>] {
        &self.newest().producers
    }

    /// Waits until every message that was enqueued so far has its result.
    ///
    /// # Errors
    /// Returns the error of a message that was still outstanding and then failed.
    pub(super) async fn flush(&self) -> Result<(), Error> {
        let batches: Vec<_> = self.current().iter().flat_map(PartitionProducer::flush).collect();
        let mut flushed = Ok(());
        for batch in batches {
            let result = batch.wait_all().await;
            flushed = flushed.and(result);
        }
        flushed
    }

    /// Takes the background tasks of all producers, which end when those have closed.
    pub(super) fn take_tasks(&self) -> Vec<JoinHandle<()>> {
        self.chain().flat_map(|set| std::mem::take(&mut *set.tasks.lock())).collect()
    }

    /// Starts the task that extends this set whenever `topic` grows.
    pub(super) fn follow(
        self: &Arc<Self>,
        opener: PartitionOpener,
        topic: FollowedTopic,
    ) -> Follower {
        let partitions = Arc::clone(self);
        let (in_use, dropped) = oneshot::channel::<()>();
        let task = tokio::spawn(async move {
            let finished = async {
                let _ = dropped.await;
                let _ = partitions.flush().await;
            };
            tokio::select! {
                () = finished => {}
                () = partitions.keep_growing(opener, topic) => {}
            }
        });
        Follower { task, _in_use: in_use }
    }

    async fn keep_growing(&self, mut opener: PartitionOpener, mut topic: FollowedTopic) {
        let Some(following) = opener.spec.following.clone() else { return };
        loop {
            let found = tokio::select! {
                partitions = topic.grown(&opener.cluster) => Some(partitions),
                () = following.refused.notified() => topic.look_up_growth(&opener.cluster).await,
            };
            let Some(partitions) = found else { continue };
            let Some(added) = partitions.strip_prefix(&topic.partitions[..]) else { continue };
            opener.spec.following =
                Some(Following { count: partitions.len(), ..following.clone() });
            let former = self.newest();
            match opener.open(&former.producers, added, |_| FirstAttempt::Lookup(None)).await {
                Ok(set) => {
                    reroute(&set.producers, former.producers.len()).await;
                    former.next.get_or_init(|| Box::new(set));
                    topic.partitions = partitions;
                }
                Err(error) => {
                    tracing::warn!(
                        %error, topic = topic.name, "cannot open the added partitions; retrying"
                    );
                }
            }
        }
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
            next: OnceLock::new(),
        };
        let mut opened = Vec::new();
        for topic in added {
            let name = if **topic == *self.spec.topic {
                self.spec.name.clone()
            } else {
                format!("{}-{}", self.spec.name, set.producers.len())
            };
            let spec = ProducerSpec { topic: topic.as_str().into(), name, ..self.spec.clone() };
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
