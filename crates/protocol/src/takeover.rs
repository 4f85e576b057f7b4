//! Takes over the topics of a dead broker from the log that it uploaded to remote storage.
//!
//! The successor fences and restores the dead owner's log, copies the topics (or adopts large
//! sealed segments without reading them), uploads the result, and then claims the topics in the
//! catalog. Placement groups are copied in concurrent batches, the smallest first, and claimed as
//! they complete, so that a large topic does not delay the others.
//!
//! Invariant: the log is fenced only after the catalog has recorded the failover. An owner that
//! starts a new log generation cancels all failovers before it acknowledges a write. So a completed
//! failover includes every write whose acknowledgement waited for remote storage, unless the remote
//! log was rolled back. If the catalog reveals such a rollback, the failover waits. Otherwise the
//! owner detects it when it returns: see [`crate::suffix`].

use crate::adoption::adoption_threshold;
use crate::batch::{LogSize, Weight, take_batch};
use danube_catalog::change::{CopiedTopic, TakeOver};
use danube_catalog::{Catalog, Failover, LostOffsets, Topic};
use danube_core::intent::Persistence;
use danube_core::{Fault, FaultKind, Incarnation, NodeId, Offset, TopicId, TopicName};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Maximum number of batches that are copied concurrently.
const COPIES_MAX: usize = 8;
/// The restored journal is sealed for adoption if the successor needs at least 1/3 of it, because
/// uploading takes about a third of the time of copying.
const SEAL_THRESHOLD_DIVISOR: u64 = 3;

/// A topic to take over, with its catalog entry from before the old log was fenced.
#[derive(Debug, Clone)]
pub struct FailoverTopic {
    pub topic: Topic,
    pub failover: Failover,
}

/// The topics that a successor is to take over from one dead broker.
#[derive(Debug, Clone)]
pub struct Assignment {
    pub owner: NodeId,
    /// The topics by placement group. Effects and events name a group by its index.
    pub groups: Vec<Vec<FailoverTopic>>,
}

impl Assignment {
    /// Returns the failovers that the catalog assigns to `successor`.
    pub fn pending(view: &Catalog, successor: NodeId) -> Vec<Assignment> {
        let mut found: BTreeMap<NodeId, BTreeMap<TopicName, Vec<FailoverTopic>>> = BTreeMap::new();
        for (name, topic) in view.failovers_to(successor) {
            if let Some(failover) = topic.failover {
                let group = found.entry(topic.owner).or_default().entry(view.placement_group(name));
                group.or_default().push(FailoverTopic { topic: topic.clone(), failover });
            }
        }
        found
            .into_iter()
            .map(|(owner, groups)| Assignment { owner, groups: groups.into_values().collect() })
            .collect()
    }

    pub fn topics(&self) -> impl Iterator<Item = &FailoverTopic> {
        self.groups.iter().flatten()
    }

    /// Returns whether none of these failovers is pending any more.
    pub fn is_cancelled(&self, view: &Catalog) -> bool {
        !self.topics().any(|FailoverTopic { topic, .. }| {
            view.topic_by_id(topic.id)
                .is_some_and(|(_, now)| (now.epoch, now.failover) == (topic.epoch, topic.failover))
        })
    }
}

/// What the restored log of a dead broker holds.
#[derive(Debug, Clone, Default)]
pub struct RestoredLog {
    /// What remote storage lacks of the log, if it may lack acknowledged messages.
    pub damage: Option<String>,
    /// The log sequence number after the restored log's last frame.
    pub end: u64,
    /// For each topic, the offsets that were in lost segments of the restored log.
    pub lost: BTreeMap<TopicId, LostOffsets>,
    /// The catalog that was stored with the log. Needed only in a restored or recovered cluster.
    pub catalog: Option<Catalog>,
    /// Size of the journal across all topics, excluding sealed segments.
    pub journal_bytes: u64,
    /// For each placement group, the size of the data that the successor must copy or adopt.
    pub sizes: Vec<LogSize>,
}

/// What the driver must do. Effects run concurrently, and each one produces an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Fence the dead broker's log and restore it. The write buffer is read only if a topic's
    /// durability depends on it, so that an unreachable buffer does not block other failovers.
    Restore { reads_buffer: bool },
    /// Seal the restored journal, so that it can be adopted.
    Seal,
    /// Adopt the sealed segments of these groups, and upload a checkpoint that lists them.
    Adopt(Vec<usize>),
    /// Copy the state of these placement groups, and their messages that are not in adopted
    /// segments.
    Copy(Vec<usize>),
    /// Wait until this broker's log is uploaded. A later failover reads only that log.
    Upload,
    /// Commit the change of ownership, after a delay if `is_retry`.
    Claim { change: TakeOver, is_retry: bool },
}

/// The result of an [`Effect`].
#[derive(Debug, Clone)]
pub enum Event {
    Restored(Result<RestoredLog, Fault>),
    Sealed(Result<RestoredLog, Fault>),
    Adopted(Vec<usize>, Result<(), Fault>),
    /// A batch was copied. Each group comes with the end offsets of its topics.
    Copied(Vec<(usize, Result<Vec<Offset>, Fault>)>),
    Uploaded(Result<(), Fault>),
    Claimed(Result<(), Fault>),
}

/// One attempt to take over the topics of an [`Assignment`]. It ends when no effect is running.
#[derive(Debug)]
pub struct Takeover<'a> {
    assignment: &'a Assignment,
    incarnation: Incarnation,
    journal_file_bytes: u64,
    /// Where the dead broker's restored log ends, and which offsets it has lost.
    log_end: Option<u64>,
    lost: BTreeMap<TopicId, LostOffsets>,
    /// The placement groups that are read in full.
    verified: BTreeSet<usize>,
    sizes: Vec<LogSize>,
    to_copy: VecDeque<(usize, Weight)>,
    copies_running: usize,
    /// Placement groups that are copied, and wait for the catalog change that makes this broker
    /// their owner.
    copied: VecDeque<Vec<CopiedTopic>>,
    /// The batch that is being uploaded or claimed.
    claiming: Vec<CopiedTopic>,
    failure: Option<Fault>,
}

impl<'a> Takeover<'a> {
    /// Returns the state machine and its first effect.
    ///
    /// # Errors
    /// `Retry` unless this broker `is_uploading`: only then has it checked that the storage belongs
    /// to its cluster.
    pub fn start(
        assignment: &'a Assignment,
        incarnation: Incarnation,
        journal_file_bytes: u64,
        is_uploading: bool,
        view: &Catalog,
    ) -> Result<(Takeover<'a>, Effect), Fault> {
        if view.has_remote_logs() && !is_uploading {
            return Err(not_uploading());
        }
        let reads_buffer = assignment.topics().any(|FailoverTopic { topic, failover }| {
            topic.persistence() == Persistence::WalBuffered && !failover.accepts_loss
        });
        let takeover = Takeover {
            assignment,
            incarnation,
            journal_file_bytes,
            log_end: None,
            lost: BTreeMap::new(),
            verified: BTreeSet::new(),
            sizes: Vec::new(),
            to_copy: VecDeque::new(),
            copies_running: 0,
            copied: VecDeque::new(),
            claiming: Vec::new(),
            failure: None,
        };
        Ok((takeover, Effect::Restore { reads_buffer }))
    }

    /// Handles the result of an effect, and returns the effects to start.
    pub fn on(&mut self, event: Event, view: &Catalog) -> Vec<Effect> {
        let mut effects = Vec::new();
        match event {
            Event::Restored(Ok(log)) if self.should_seal(&log) => effects.push(Effect::Seal),
            Event::Restored(Ok(log)) | Event::Sealed(Ok(log)) => {
                effects.extend(self.plan(&log, view))
            }
            Event::Adopted(groups, Ok(())) => self.queue_copies(groups, true),
            Event::Copied(groups) => {
                self.copies_running -= 1;
                groups.into_iter().for_each(|(group, ends)| self.on_copied(group, ends));
            }
            Event::Uploaded(Ok(())) => effects.push(self.claim(false)),
            // The commit may still take effect, so retry it instead of restarting the copies.
            Event::Claimed(Err(fault)) if fault.kind == FaultKind::Retry => {
                effects.push(self.claim(true));
            }
            Event::Claimed(Ok(())) => self.claiming.clear(),
            // `claiming` stays set, so that no further batch is claimed.
            Event::Uploaded(Err(fault)) | Event::Claimed(Err(fault)) => {
                self.to_copy.clear();
                self.failure = Some(fault);
            }
            Event::Restored(Err(fault))
            | Event::Sealed(Err(fault))
            | Event::Adopted(_, Err(fault)) => {
                self.failure = Some(fault);
            }
        }
        while self.copies_running < COPIES_MAX && !self.to_copy.is_empty() {
            self.copies_running += 1;
            let batch = take_batch(&mut self.to_copy, |(_, weight)| *weight);
            effects.push(Effect::Copy(batch.into_iter().map(|(group, _)| group).collect()));
        }
        if self.claiming.is_empty() && !self.copied.is_empty() {
            let weigh = |group: &Vec<CopiedTopic>| Weight { topics: group.len(), bytes: 0 };
            self.claiming = take_batch(&mut self.copied, weigh).concat();
            effects.push(if view.has_remote_logs() { Effect::Upload } else { self.claim(false) });
        }
        effects
    }

    /// Returns the result of the attempt, once no effect is running.
    ///
    /// # Errors
    /// Returns the last failure if a group was not taken over.
    pub fn finish(self) -> Result<(), Fault> {
        self.failure.map_or(Ok(()), Err)
    }

    fn should_seal(&self, log: &RestoredLog) -> bool {
        let threshold = adoption_threshold(self.journal_file_bytes);
        let unsealed: u64 = log.sizes.iter().map(|size| size.unsealed).sum();
        unsealed >= threshold.max(log.journal_bytes / SEAL_THRESHOLD_DIVISOR)
    }

    /// Queues the groups to copy, and returns the adoption of the others.
    fn plan(&mut self, log: &RestoredLog, view: &Catalog) -> Option<Effect> {
        self.sizes.clone_from(&log.sizes);
        self.sizes.resize(self.assignment.groups.len(), LogSize::default());
        let adoptable: u64 = log.sizes.iter().map(|size| size.adoptable).sum();
        let adopts = adoptable >= adoption_threshold(self.journal_file_bytes);
        self.log_end = Some(log.end);
        self.lost.clone_from(&log.lost);
        let damage = log.damage.clone().or_else(|| went_back(self.assignment.owner, log, view));
        let mut to_copy = Vec::new();
        let mut to_adopt = Vec::new();
        for (index, group) in self.assignment.groups.iter().enumerate() {
            let accepts_loss = group.iter().all(|pending| pending.failover.accepts_loss);
            let damage =
                damage.clone().or_else(|| describe_reassigned_topic(group, log.catalog.as_ref()?));
            if let Some(damage) = damage.filter(|_| !accepts_loss) {
                self.failure = Some(Fault::precondition(damage));
            } else if adopts && self.sizes[index].adoptable > 0 {
                to_adopt.push(index);
            } else {
                to_copy.push(index);
            }
        }
        self.verified.extend(&to_copy);
        self.queue_copies(to_copy, false);
        (!to_adopt.is_empty()).then_some(Effect::Adopt(to_adopt))
    }

    fn queue_copies(&mut self, groups: Vec<usize>, are_adopted: bool) {
        for group in groups {
            let topics = self.assignment.groups[group].len();
            let bytes = self.sizes[group].to_copy(are_adopted);
            self.to_copy.push_back((group, Weight { topics, bytes }));
        }
        self.to_copy.make_contiguous().sort_by_key(|(_, weight)| weight.bytes);
    }

    fn on_copied(&mut self, group: usize, ends: Result<Vec<Offset>, Fault>) {
        let ends = match ends {
            Ok(ends) => ends,
            Err(fault) => return self.failure = Some(fault),
        };
        let topics = self.assignment.groups[group].iter().zip(ends);
        let copied = topics.map(|(pending, end)| CopiedTopic {
            topic: pending.topic.id,
            epoch: pending.topic.epoch,
            attempt: pending.failover.attempt,
            end,
            lost: self.lost.get(&pending.topic.id).copied(),
            is_verified: self.verified.contains(&group),
        });
        self.copied.push_back(copied.collect());
    }

    fn claim(&self, is_retry: bool) -> Effect {
        let topics = self.claiming.clone();
        let change = TakeOver { incarnation: self.incarnation, topics, log_end: self.log_end };
        Effect::Claim { change, is_retry }
    }
}

/// Returns an error text if the restored log ends before the position that its owner had uploaded.
/// Writes that were never uploaded are ignored, so that the crash of a busy owner needs no
/// operator.
fn went_back(owner: NodeId, log: &RestoredLog, view: &Catalog) -> Option<String> {
    let uploaded = view.uploaded_end_of(owner);
    let copies = if view.replicates() { "replicas" } else { "remote storage" };
    (log.end < uploaded).then(|| {
        format!(
            "the copy of its log in the {copies} went back in time and lacks acknowledged writes: \
             it ends at log sequence number {}, but had reached {uploaded}",
            log.end
        )
    })
}

/// Returns an error text if the catalog stored with the restored log shows that a topic of `group`
/// has since moved to a new owner. That happens if a superseded broker's checkpoint lands after the
/// fence, and the log may then lack the topic.
fn describe_reassigned_topic(group: &[FailoverTopic], stored: &Catalog) -> Option<String> {
    group.iter().find_map(|FailoverTopic { topic, .. }| {
        let (name, later) =
            stored.topic_by_id(topic.id).filter(|(_, later)| later.epoch > topic.epoch)?;
        Some(format!(
            "the previous cluster moved `{name}` to broker {} after this cluster's catalog was \
             stored, so its messages are in that broker's log; `danube tier cat` can read them",
            later.owner
        ))
    })
}

/// Returns the error of a successor whose own log is not being uploaded.
pub fn not_uploading() -> Fault {
    Fault::retry(
        "this broker's own log is not being uploaded; see danube ctl cluster storage status",
    )
}
