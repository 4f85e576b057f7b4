//! A simulated broker process. Its submodules carry out the effects of the state machines, as the
//! crates `node`, `cluster` and `broker` do in a real one.

mod ambush;
mod catalog;
mod failover;
mod journal;
mod liveness;
mod moves;
mod start;
mod storage;
mod upload;

pub(super) use start::supervise;
pub(super) use storage::StoreClient;

use super::Bug;
use super::disk::{Frame, MessageId, end_of, messages};
use super::scheduler::Lifeline;
use super::world::{Machine, World};
use danube_catalog::Topic;
use danube_core::intent::Persistence;
use danube_core::{Epoch, Incarnation, NodeId, Offset, Tick, TopicId};
use danube_protocol::admission::{Admission, PresumedDead, UploadPhase};
use danube_protocol::incoming::IncomingTopics;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

/// How long a request waits for a topic or an upload.
const CALL_TIMEOUT_MS: u64 = 20_000;

pub(super) struct Broker {
    pub world: Rc<World>,
    pub machine: Rc<Machine>,
    pub cluster: usize,
    pub node: NodeId,
    lifeline: Rc<Lifeline>,
    store: StoreClient,
    /// Set once the log is open.
    incarnation: Cell<Option<Incarnation>>,
    accepts_loss: Cell<bool>,
    upload: upload::Status,
    admission: Cell<Admission>,
    is_evacuating: Cell<bool>,
    topics: RefCell<BTreeMap<TopicId, TopicState>>,
    incoming: RefCell<IncomingTopics<TopicLog>>,
    /// When this process wrote each of its frames, by log sequence number.
    written_at: RefCell<BTreeMap<usize, u64>>,
}

#[derive(Debug, Clone, Copy, Default)]
struct TopicState {
    epoch: u32,
    deletions: u32,
    writes_pending: u32,
    is_suspended: bool,
}

/// A handle to a topic's log. It stops working when the log is deleted or opened at a later epoch.
#[derive(Debug, Clone, Copy)]
struct TopicLog {
    id: TopicId,
    epoch: u32,
    deletions: u32,
}

/// An acknowledgement.
pub(super) struct Published {
    pub offset: Offset,
    /// The age of the oldest frame that was not uploaded when the message was admitted, or 0 if the
    /// acknowledgement waited for the upload.
    pub exposed_ms: u64,
}

/// Returns the brokers of all clusters that clients can reach.
pub(super) fn all(world: &World) -> Vec<Rc<Broker>> {
    let clusters = world.clusters.borrow();
    let members = clusters.iter().flat_map(|cluster| cluster.members.values());
    let replaced = clusters.iter().flat_map(|cluster| cluster.replaced.iter().cloned());
    let brokers = members.filter_map(|member| member.broker.clone()).chain(replaced);
    brokers.filter(|broker| broker.is_serving()).collect()
}

pub(super) fn serving(world: &World, cluster: usize, node: NodeId) -> Option<Rc<Broker>> {
    world.clusters.borrow()[cluster].members.get(&node)?.serving()
}

impl Broker {
    fn new(world: &Rc<World>, machine: &Rc<Machine>) -> Broker {
        let node = machine.node();
        Broker {
            world: world.clone(),
            machine: machine.clone(),
            cluster: machine.cluster(),
            node,
            lifeline: Rc::default(),
            store: StoreClient::new(world, machine),
            incarnation: Cell::default(),
            accepts_loss: Cell::default(),
            upload: upload::Status::default(),
            admission: Cell::default(),
            is_evacuating: Cell::default(),
            topics: RefCell::default(),
            incoming: RefCell::new(IncomingTopics::new(node)),
            written_at: RefCell::default(),
        }
    }

    /// Returns the cluster, the node id and the machine, for the trace.
    pub fn name(&self) -> impl std::fmt::Display + use<> {
        let cluster = self.cluster;
        let node = self.node;
        let machine = self.machine.index;
        std::fmt::from_fn(move |f| write!(f, "{cluster}/{node}@{machine}"))
    }

    pub fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.world.scheduler.spawn(Some(self.lifeline.clone()), task);
    }

    pub fn is_serving(&self) -> bool {
        self.incarnation.get().is_some() && !self.lifeline.is_killed.get()
    }

    /// Returns whether this process is a member of the cluster that the operator regards as real.
    pub fn is_current(&self) -> bool {
        self.cluster == self.world.current.get() && self.has_address()
    }

    fn incarnation(&self) -> Incarnation {
        self.incarnation.get().expect("tasks start after the log is opened")
    }

    fn is_disk_stalled(&self) -> bool {
        self.world.now() < self.machine.disk_stalled_until.get()
    }

    fn presumed_dead(&self) -> Option<PresumedDead> {
        self.phase().presumed_dead(self.is_disk_stalled())
    }

    pub fn reports_problem(&self) -> bool {
        !self.phase().is_healthy()
            || self.presumed_dead().is_some()
            || self.upload.is_damaged.get()
            || self.store.is_down()
    }

    pub fn is_suspended(&self, id: TopicId) -> bool {
        self.topic(id, |state| state.is_suspended)
    }

    /// Returns whether a publish to `topic` is admitted.
    pub fn accepts(&self, topic: &Topic) -> bool {
        let is_served = topic.owner == self.node
            && !self.is_suspended(topic.id)
            && !self.presumed_dead().is_some_and(|reason| reason.stops(topic));
        let mut admission = self.admission.get();
        let admitted = admission.check(topic.persistence(), self.phase(), Tick(self.world.now()));
        self.admission.set(admission);
        is_served && (admitted.is_ok() || self.world.has(Bug::AdmitsAnyLag))
    }

    /// Writes an admitted message. Returns `None` unless it is acknowledged.
    pub async fn publish(&self, topic: &Topic, id: MessageId) -> Option<Published> {
        let log = self.open_topic(topic.id, topic.epoch);
        let waits = match topic.persistence() {
            Persistence::Tier => true,
            Persistence::WalShipped if self.world.has(Bug::AdmitsAnyLag) => {
                !matches!(self.phase(), UploadPhase::Uploading { lag: Some(_), .. })
            }
            Persistence::WalShipped => self.phase().delays_shipped_publishes(false),
            _ => false,
        };
        let exposed_ms = if waits { 0 } else { self.exposed_ms() };
        self.topic(topic.id, |state| state.writes_pending += 1);
        let write = async {
            self.world.sleep(self.world.below(10)).await;
            self.wait_for_disk().await;
            let offset = end_of(&self.messages(topic.id)).max(topic.first_offset);
            if self.world.has_replicas && topic.persistence() == Persistence::Tier {
                self.append_unsynced(log, &[(offset, id)])?;
            } else {
                self.append(log, &[(offset, id)])?;
            }
            let is_fenced = || !self.is_valid(log) && !self.world.has(Bug::KeepsLostTopics);
            (!waits || self.wait_for_upload(u64::MAX / 2, is_fenced).await).then_some(offset)
        };
        let offset = write.await;
        self.topic(topic.id, |state| state.writes_pending -= 1);
        offset.map(|offset| Published { offset, exposed_ms })
    }

    pub fn messages(&self, id: TopicId) -> Vec<(Offset, MessageId)> {
        messages(&self.machine.disk.borrow().frames, id)
    }

    fn exposed_ms(&self) -> u64 {
        let written_at = self.written_at.borrow();
        let oldest = written_at.range(self.upload.end.get()..).next();
        oldest.map_or(0, |(_, at)| self.world.now() - at)
    }

    fn topic<T>(&self, id: TopicId, access: impl FnOnce(&mut TopicState) -> T) -> T {
        access(self.topics.borrow_mut().entry(id).or_default())
    }

    fn open_topic(&self, id: TopicId, Epoch(epoch): Epoch) -> TopicLog {
        self.topic(id, |state| {
            state.epoch = state.epoch.max(epoch);
            TopicLog { id, epoch, deletions: state.deletions }
        })
    }

    fn is_valid(&self, log: TopicLog) -> bool {
        self.topic(log.id, |state| (state.epoch, state.deletions) == (log.epoch, log.deletions))
    }

    fn delete_topic(&self, id: TopicId) {
        self.topic(id, |state| (state.epoch, state.deletions) = (0, state.deletions + 1));
        if !self.messages(id).is_empty() {
            self.write(Frame::Delete(id));
        }
    }

    fn empty_log(&self, id: TopicId, epoch: Epoch) -> TopicLog {
        self.delete_topic(id);
        self.open_topic(id, epoch)
    }

    /// Waits until the topic's admitted writes have completed.
    async fn stop_topic(&self, id: TopicId) {
        let is_idle = || self.topic(id, |state| state.writes_pending == 0).then_some(());
        self.world.wait_for(u64::MAX / 2, is_idle).await;
    }

    /// Fails the writes to topics that have failed over.
    fn fence_topics(&self) {
        let view = self.view();
        let me = view.broker(self.node).into_iter();
        for id in me.flat_map(|me| me.unreplicated_suffixes.keys()) {
            view.topic_by_id(*id).map(|(_, topic)| self.open_topic(topic.id, topic.epoch));
        }
    }

    pub fn phase(&self) -> UploadPhase {
        self.upload.phase(self.world.now(), self.store.is_failing.get())
    }
}
