//! Model-checks failover against the real catalog by exploring every interleaving of its steps. The
//! model has an owner that may pause at any point, two possible successors, a leader that may
//! declare a broker dead at any time, and a queue with its dead-letter topic.
//!
//! It assumes that a fenced log in remote storage accepts no more writes; a separate model of log
//! uploading checks that.
//!
//! Invariant: the topic's owner has every write that was acknowledged after reaching remote
//! storage.

use super::brokers::{apply_from, lose, owner, register};
use super::failover::{cluster_with_storage, takeover_change};
use super::*;
use std::collections::BTreeMap;

const OWNER: u64 = 7;
const SUCCESSORS: [u64; 2] = [8, 9];

/// Protocol bugs that can be injected, to show that the model detects them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InjectedBug {
    /// The owner registers with the catalog before it starts its next log generation.
    RejoinsBeforeItBegins,
    /// The owner starts its next log generation without registering with the catalog.
    NeverRejoins,
    /// The owner acknowledges an uploaded write without checking the topic's epoch.
    EpochUnchecked,
    /// The successor reads the old owner's log without fencing it.
    NoFence,
    /// The successor completes whichever failover attempt is pending, not the one that it copied
    /// for.
    AttemptUnchecked,
}

/// The next step of the topic's original owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Owner {
    Ships,
    Begins,
    Rejoins,
}

/// A successor's progress through a failover. The `usize` is the index of the catalog it acts on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Successor {
    Idle,
    Knows(usize),
    /// The successor has identified this log generation as the owner's newest.
    Found(usize, u8),
    /// The successor has copied this many writes.
    Copied(usize, u8),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct World {
    catalog: usize,
    owner: Owner,
    /// Whether the original owner rejects writes, having learned that the topic failed over.
    refuses: bool,
    /// The owner's newest log generation in remote storage, and whether it is fenced.
    log: (u8, bool),
    acknowledged: u8,
    successors: [Successor; 2],
    /// Number of writes that the new owner has; `None` until the failover completes.
    taken: Option<u8>,
    losses: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Proposal {
    Lose(u64),
    Register(u64),
    TakeOver(u64, usize),
}

/// The model checker's state. Catalogs are stored once and referred to by index, because there are
/// far fewer distinct catalogs than model states.
struct Model {
    bug: Option<InjectedBug>,
    catalogs: Vec<Catalog>,
    steps: BTreeMap<(usize, Proposal), usize>,
}

impl Model {
    fn propose(&mut self, world: World, proposal: Proposal) -> World {
        let catalogs = &mut self.catalogs;
        let catalog = *self.steps.entry((world.catalog, proposal)).or_insert_with(|| {
            let mut next = catalogs[world.catalog].clone();
            match proposal {
                Proposal::Lose(broker) => apply_from(&mut next, 9, lose(broker)),
                Proposal::Register(broker) => apply_from(&mut next, broker, register("a")),
                Proposal::TakeOver(successor, seen) => {
                    apply_from(&mut next, successor, takeover_change(&catalogs[seen], successor, 0))
                }
            };
            catalogs.iter().position(|existing| *existing == next).unwrap_or_else(|| {
                catalogs.push(next);
                catalogs.len() - 1
            })
        });
        World { catalog, ..world }
    }

    fn has(&self, bug: InjectedBug) -> bool {
        self.bug == Some(bug)
    }

    fn owner_steps(&mut self, world: World) -> Vec<World> {
        let is_swapped = self.has(InjectedBug::RejoinsBeforeItBegins);
        let mut next = Vec::new();
        match world.owner {
            Owner::Ships => {
                if !world.log.1 && !world.refuses && world.acknowledged < 2 {
                    next.push(World { acknowledged: world.acknowledged + 1, ..world });
                }
                // The owner notices that it is fenced, or restarts.
                let owner = if is_swapped { Owner::Rejoins } else { Owner::Begins };
                next.extend((world.log.0 < 2).then_some(World { owner, ..world }));
            }
            Owner::Begins => {
                let is_done = is_swapped || self.has(InjectedBug::NeverRejoins);
                let owner = if is_done { Owner::Ships } else { Owner::Rejoins };
                next.push(World { owner, log: (world.log.0 + 1, false), ..world });
            }
            Owner::Rejoins => {
                let world = self.propose(world, Proposal::Register(OWNER));
                let suffix =
                    self.catalogs[world.catalog].unreplicated_suffix(NodeId(OWNER), TopicId(1));
                let refuses = suffix.is_some() && !self.has(InjectedBug::EpochUnchecked);
                let owner = if is_swapped { Owner::Begins } else { Owner::Ships };
                next.push(World { owner, refuses, ..world });
            }
        }
        next
    }

    fn successor_step(&mut self, mut world: World, at: usize) -> World {
        let successor = SUCCESSORS[at];
        world.successors[at] = match world.successors[at] {
            Successor::Idle
                if takeover_change(&self.catalogs[world.catalog], successor, 0)
                    .topics
                    .is_empty() =>
            {
                Successor::Idle
            }
            Successor::Idle => Successor::Knows(world.catalog),
            Successor::Knows(seen) => Successor::Found(seen, world.log.0),
            Successor::Found(seen, log) => {
                world.log.1 |= log == world.log.0 && !self.has(InjectedBug::NoFence);
                Successor::Copied(seen, world.acknowledged)
            }
            Successor::Copied(seen, writes) => {
                let seen =
                    if self.has(InjectedBug::AttemptUnchecked) { world.catalog } else { seen };
                world = self.propose(world, Proposal::TakeOver(successor, seen));
                let owners = ["/default/t", "/default/t-dlq"]
                    .map(|name| owner(&self.catalogs[world.catalog], name));
                assert_eq!(owners[0], owners[1], "dead letters stay with their queue");
                world.taken = world.taken.or((owners[0] == successor).then_some(writes));
                Successor::Idle
            }
        };
        world
    }

    fn next(&mut self, world: World) -> Vec<World> {
        let mut next = self.owner_steps(world);
        next.extend([0, 1].map(|at| self.successor_step(world, at)));
        for broker in [OWNER, SUCCESSORS[0]] {
            next.push(self.propose(world, Proposal::Register(broker)));
            if world.losses < 3 && world.taken.is_none() {
                next.push(
                    self.propose(
                        World { losses: world.losses + 1, ..world },
                        Proposal::Lose(broker),
                    ),
                );
            }
        }
        next
    }
}

/// Explores all model states. Returns the number in which the topic has failed over, or as the
/// error a state in which an acknowledged write is lost.
fn explore(bug: Option<InjectedBug>) -> Result<usize, World> {
    let mut model = Model { bug, catalogs: vec![cluster_with_storage()], steps: BTreeMap::new() };
    let first = World {
        catalog: 0,
        owner: Owner::Ships,
        refuses: false,
        log: (0, false),
        acknowledged: 0,
        successors: [Successor::Idle; 2],
        taken: None,
        losses: 0,
    };
    let (mut seen, mut open) = (BTreeSet::from([first]), vec![first]);
    while let Some(world) = open.pop() {
        if world.taken.is_some_and(|copied| copied < world.acknowledged) {
            return Err(world);
        }
        open.extend(model.next(world).into_iter().filter(|next| seen.insert(*next)));
    }
    Ok(seen.iter().filter(|world| world.taken.is_some()).count())
}

#[test]
fn no_interleaving_loses_an_acknowledged_write() {
    let failed_over = explore(None).expect("nothing is lost");
    assert!(failed_over > 1_000, "{failed_over}");
}

#[test]
fn each_injected_bug_loses_a_write() {
    use InjectedBug::*;
    for bug in [RejoinsBeforeItBegins, NeverRejoins, EpochUnchecked, NoFence, AttemptUnchecked] {
        assert!(explore(Some(bug)).is_err(), "{bug:?}");
    }
}
