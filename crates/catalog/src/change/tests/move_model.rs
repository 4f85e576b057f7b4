//! Model-checks the moves of two topics among three brokers against the real catalog, by exploring
//! every interleaving. The owner may pause or restart at any point, releases may arrive late, and
//! the leader may reassign a topic during a move.
//!
//! Invariant: a topic's new owner has every acknowledged write.

use super::brokers::{apply_from, lose};
use super::failover::cluster_with_storage;
use super::*;
use std::collections::BTreeMap;

const OWNER: u64 = 7;
const TARGETS: [u64; 2] = [8, 9];
/// Maximum number of assignments, broker losses and restarts in one explored history.
const EVENTS_MAX: u8 = 3;

/// Protocol bugs that can be injected, to show that the model detects them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InjectedBug {
    /// A release from an earlier move completes a later move to the same broker.
    MoveUnchecked,
    /// A release is accepted although the owner has restarted since sending it.
    StartUnchecked,
    /// The owner resumes serving the topic when its release gets no response.
    GivesUpWaiting,
}

/// The state of one topic's move. Each `usize` is the index of the catalog that the owner acted on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Moving {
    /// Set once the owner has stopped serving the topic and sent its log to the target.
    stopped: Option<usize>,
    /// Set while a release has been proposed but not yet applied.
    release: Option<usize>,
    /// For each target broker, whether it has every acknowledged write.
    is_copied: [bool; 2],
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct World {
    catalog: usize,
    topics: [Moving; 2],
    events: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Proposal {
    Assign(usize, u64),
    Release(usize, usize),
    Lose,
    Restart,
}

struct Model {
    bug: Option<InjectedBug>,
    catalogs: Vec<Catalog>,
    steps: BTreeMap<(usize, Proposal), usize>,
}

impl Model {
    fn topic(&self, catalog: usize, at: usize) -> &crate::Topic {
        self.catalogs[catalog].topic_by_id(TopicId(at as u32 + 1)).expect("it exists").1
    }

    fn change(&self, now: usize, proposal: Proposal) -> Change {
        let started = |catalog: usize| self.catalogs[catalog].log_opened_by(NodeId(OWNER));
        match proposal {
            Proposal::Lose => lose(TARGETS[0]).into(),
            Proposal::Restart => OpenLog { incarnation: Incarnation(started(now).0 + 1) }.into(),
            Proposal::Assign(at, to) => {
                let first = self.topic(0, at);
                AssignTopic { topic: first.id, epoch: first.epoch, to: NodeId(to), is_free: false }
                    .into()
            }
            Proposal::Release(at, seen) => {
                let unless = |bug| if self.bug == Some(bug) { now } else { seen };
                let assigned_at = self.topic(unless(InjectedBug::MoveUnchecked), at).assigned_at;
                let handover = Some(Handover {
                    assigned_at,
                    incarnation: started(unless(InjectedBug::StartUnchecked)),
                });
                let sent = self.topic(seen, at);
                ReleaseTopic { topic: sent.id, epoch: sent.epoch, to: sent.moving_to, handover }
                    .into()
            }
        }
    }

    fn propose(&mut self, world: World, proposal: Proposal) -> World {
        let step = (world.catalog, proposal);
        if !self.steps.contains_key(&step) {
            let mut next = self.catalogs[world.catalog].clone();
            // A rejected proposal changes nothing. All proposals have the same timestamp.
            let _ = next.apply(
                &Command::new(self.change(world.catalog, proposal), WallMs(5))
                    .from_node(NodeId(OWNER)),
            );
            let index = self.catalogs.iter().position(|existing| *existing == next);
            self.steps.insert(step, index.unwrap_or(self.catalogs.len()));
            self.catalogs.extend(index.is_none().then_some(next));
        }
        World { catalog: self.steps[&step], ..world }
    }

    fn topic_steps(&mut self, world: World, at: usize) -> Vec<World> {
        let (state, now) = (world.topics[at], self.topic(world.catalog, at));
        if now.owner.0 != OWNER {
            return Vec::new();
        }
        let with = |topic| {
            let mut world = world;
            world.topics[at] = topic;
            world
        };
        let is_target = |target: usize| now.moving_to == Some(NodeId(TARGETS[target]));
        let dropped =
            Moving { is_copied: [0, 1].map(|n| state.is_copied[n] && is_target(n)), ..state };
        let mut next = vec![with(dropped)];
        match state.stopped {
            None => {
                let acknowledged = Moving { is_copied: [false; 2], ..state };
                let sent = Moving {
                    stopped: Some(world.catalog),
                    is_copied: [0, 1].map(is_target),
                    ..state
                };
                next.push(with(acknowledged));
                next.extend(now.moving_to.map(|_| with(sent)));
            }
            Some(seen) => {
                next.push(with(Moving { release: Some(seen), ..state }));
                let sent = self.topic(seen, at);
                let is_cancelled =
                    (sent.moving_to, sent.assigned_at) != (now.moving_to, now.assigned_at);
                if is_cancelled || self.bug == Some(InjectedBug::GivesUpWaiting) {
                    next.push(with(Moving { stopped: None, ..state }));
                }
            }
        }
        let arrived = with(Moving { release: None, ..state });
        next.extend(state.release.map(|seen| self.propose(arrived, Proposal::Release(at, seen))));
        next
    }

    fn next(&mut self, world: World) -> Vec<World> {
        let mut next = [0, 1].map(|at| self.topic_steps(world, at)).concat();
        if world.events < EVENTS_MAX {
            let world = World { events: world.events + 1, ..world };
            for to in [OWNER, TARGETS[0], TARGETS[1]] {
                next.extend([0, 1].map(|at| self.propose(world, Proposal::Assign(at, to))));
            }
            next.push(self.propose(world, Proposal::Lose));
            let topics = world.topics.map(|state| Moving { stopped: None, ..state });
            next.push(self.propose(World { topics, ..world }, Proposal::Restart));
        }
        next
    }
}

/// Explores all model states. Returns the total number of completed moves in them, or as the error
/// a state in which an acknowledged write is lost.
fn explore(bug: Option<InjectedBug>) -> Result<usize, World> {
    let mut first = cluster_with_storage();
    for _ in 0..EVENTS_MAX {
        apply_from(&mut first, OWNER, StartIncarnation {});
    }
    first.level = HANDOVER_LEVEL;
    let mut model = Model { bug, catalogs: vec![first], steps: BTreeMap::new() };
    let (mut seen, mut open, mut moved) = (BTreeSet::new(), vec![World::default()], 0);
    while let Some(world) = open.pop() {
        for (at, topic) in world.topics.iter().enumerate() {
            match TARGETS.iter().position(|node| *node == model.topic(world.catalog, at).owner.0) {
                Some(target) if !topic.is_copied[target] => return Err(world),
                target => moved += usize::from(target.is_some()),
            }
        }
        open.extend(model.next(world).into_iter().filter(|next| seen.insert(*next)));
    }
    Ok(moved)
}

#[test]
fn no_interleaving_loses_an_acknowledged_write_but_each_injected_bug_does() {
    let moved = explore(None).expect("nothing is lost");
    assert!(moved > 1_000, "{moved}");
    for bug in
        [InjectedBug::MoveUnchecked, InjectedBug::StartUnchecked, InjectedBug::GivesUpWaiting]
    {
        assert!(explore(Some(bug)).is_err(), "{bug:?}");
    }
}
