//! Two topics move among three brokers, in every order of their steps, with the real catalog: an owner that is paused or restarts
//! anywhere, releases that arrive late, and a leader that changes its mind.
//!
//! Law: whoever gets a topic has every write that was acknowledged.

use super::brokers::{lose, take};
use super::failover::shared;
use super::*;
use std::collections::BTreeMap;

const OWNER: u64 = 7;
const TARGETS: [u64; 2] = [8, 9];
/// Assignments, losses and restarts of one history.
const EVENTS_MAX: u8 = 3;

/// Mistakes that the model must find.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Planted {
    /// A release counts for a later move to the same broker.
    MoveUnchecked,
    /// It counts after its owner has restarted.
    StartUnchecked,
    /// The owner serves again when its release is not answered.
    GivesUpWaiting,
}

/// One topic. Numbers are those of the catalogs that were acted upon.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Moving {
    /// The owner has stopped it, and sent its log.
    stopped: Option<usize>,
    /// A release on its way.
    release: Option<usize>,
    /// Which targets have all that was acknowledged.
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
    planted: Option<Planted>,
    catalogs: Vec<Catalog>,
    steps: BTreeMap<(usize, Proposal), usize>,
}

impl Model {
    fn topic(&self, catalog: usize, at: usize) -> &crate::Topic {
        self.catalogs[catalog].topic_by_id(TopicId(at as u32 + 1)).expect("made").1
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
                let unless = |planted| if self.planted == Some(planted) { now } else { seen };
                let assigned_at = self.topic(unless(Planted::MoveUnchecked), at).assigned_at;
                let handover = Some(Handover {
                    assigned_at,
                    incarnation: started(unless(Planted::StartUnchecked)),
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
            // One that is refused changes nothing. The clock stands still.
            let _ = next.apply(
                &Command::new(self.change(world.catalog, proposal), WallMs(5))
                    .from_node(NodeId(OWNER)),
            );
            let known = self.catalogs.iter().position(|known| *known == next);
            self.steps.insert(step, known.unwrap_or(self.catalogs.len()));
            self.catalogs.extend(known.is_none().then_some(next));
        }
        World { catalog: self.steps[&step], ..world }
    }

    fn topic_steps(&mut self, world: World, at: usize) -> Vec<World> {
        let (it, now) = (world.topics[at], self.topic(world.catalog, at));
        if now.owner.0 != OWNER {
            return Vec::new();
        }
        let with = |topic| {
            let mut world = world;
            world.topics[at] = topic;
            world
        };
        let is_target = |target: usize| now.moving_to == Some(NodeId(TARGETS[target]));
        let dropped = Moving { is_copied: [0, 1].map(|n| it.is_copied[n] && is_target(n)), ..it };
        let mut next = vec![with(dropped)];
        match it.stopped {
            None => {
                let acknowledged = Moving { is_copied: [false; 2], ..it };
                let sent =
                    Moving { stopped: Some(world.catalog), is_copied: [0, 1].map(is_target), ..it };
                next.push(with(acknowledged));
                next.extend(now.moving_to.map(|_| with(sent)));
            }
            Some(seen) => {
                next.push(with(Moving { release: Some(seen), ..it }));
                let sent = self.topic(seen, at);
                let is_called_off =
                    (sent.moving_to, sent.assigned_at) != (now.moving_to, now.assigned_at);
                if is_called_off || self.planted == Some(Planted::GivesUpWaiting) {
                    next.push(with(Moving { stopped: None, ..it }));
                }
            }
        }
        let arrived = with(Moving { release: None, ..it });
        next.extend(it.release.map(|seen| self.propose(arrived, Proposal::Release(at, seen))));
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
            let topics = world.topics.map(|it| Moving { stopped: None, ..it });
            next.push(self.propose(World { topics, ..world }, Proposal::Restart));
        }
        next
    }
}

/// How often a topic has moved in all worlds, or one in which something is lost.
fn explore(planted: Option<Planted>) -> Result<usize, World> {
    let mut first = shared();
    for _ in 0..EVENTS_MAX {
        take(&mut first, OWNER, StartIncarnation {});
    }
    first.level = HANDOVER_LEVEL;
    let mut model = Model { planted, catalogs: vec![first], steps: BTreeMap::new() };
    let (mut seen, mut open, mut moved) = (BTreeSet::new(), vec![World::default()], 0);
    while let Some(world) = open.pop() {
        for (at, topic) in world.topics.iter().enumerate() {
            match TARGETS.iter().position(|it| *it == model.topic(world.catalog, at).owner.0) {
                Some(target) if !topic.is_copied[target] => return Err(world),
                target => moved += usize::from(target.is_some()),
            }
        }
        open.extend(model.next(world).into_iter().filter(|next| seen.insert(*next)));
    }
    Ok(moved)
}

#[test]
fn no_order_of_steps_loses_what_was_acknowledged_and_each_planted_mistake_does() {
    let moved = explore(None).expect("nothing is lost");
    assert!(moved > 1_000, "{moved}");
    for planted in [Planted::MoveUnchecked, Planted::StartUnchecked, Planted::GivesUpWaiting] {
        assert!(explore(Some(planted)).is_err(), "{planted:?}");
    }
}
