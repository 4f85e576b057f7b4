//! A failover in every order of its steps, with the real catalog: an owner that may be paused anywhere, two heirs, a leader that
//! gives up whom it likes, and a queue with its dead letters.
//!
//! The store is taken at its word, which the model of shipping in the core proves: a fenced log takes nothing more.
//!
//! Law: whoever owns the topic has every write that was acknowledged after waiting for the store.

use super::brokers::{lose, owner, register, take};
use super::failover::{claim, shared};
use super::*;
use std::collections::BTreeMap;

const OWNER: u64 = 7;
const HEIRS: [u64; 2] = [8, 9];

/// Mistakes that the model must find.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Planted {
    /// The owner tells the catalog first, and begins its next log then.
    RejoinsBeforeItBegins,
    /// It begins its next log without a word.
    NeverRejoins,
    /// A write that has waited is acknowledged in whatever epoch.
    EpochUnchecked,
    /// The heir reads the log without a fence.
    NoFence,
    /// It claims whichever failover is pending by then.
    AttemptUnchecked,
}

/// What the owner does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Owner {
    Ships,
    Begins,
    Rejoins,
}

/// How far an heir is, with the catalog that it has acted on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Heir {
    Idle,
    Knows(usize),
    /// It has found that this is the newest log.
    Found(usize, u8),
    /// It has so many writes.
    Copied(usize, u8),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct World {
    catalog: usize,
    owner: Owner,
    /// Whether the owner's log refuses the topic.
    refuses: bool,
    /// The owner's newest log in the store, and whether it has a fence.
    log: (u8, bool),
    acknowledged: u8,
    heirs: [Heir; 2],
    /// The writes that the heir has who got the topic.
    taken: Option<u8>,
    losses: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Proposal {
    Lose(u64),
    Register(u64),
    Claim(u64, usize),
}

/// Catalogs by number, as far fewer of them are reached than worlds.
struct Model {
    planted: Option<Planted>,
    catalogs: Vec<Catalog>,
    steps: BTreeMap<(usize, Proposal), usize>,
}

impl Model {
    fn propose(&mut self, world: World, proposal: Proposal) -> World {
        let catalogs = &mut self.catalogs;
        let catalog = *self.steps.entry((world.catalog, proposal)).or_insert_with(|| {
            let mut next = catalogs[world.catalog].clone();
            match proposal {
                Proposal::Lose(broker) => take(&mut next, 9, lose(broker)),
                Proposal::Register(broker) => take(&mut next, broker, register("a")),
                Proposal::Claim(heir, seen) => {
                    take(&mut next, heir, claim(&catalogs[seen], heir, 0))
                }
            };
            catalogs.iter().position(|known| *known == next).unwrap_or_else(|| {
                catalogs.push(next);
                catalogs.len() - 1
            })
        });
        World { catalog, ..world }
    }

    fn has(&self, planted: Planted) -> bool {
        self.planted == Some(planted)
    }

    fn owner_steps(&mut self, world: World) -> Vec<World> {
        let is_swapped = self.has(Planted::RejoinsBeforeItBegins);
        let mut next = Vec::new();
        match world.owner {
            Owner::Ships => {
                if !world.log.1 && !world.refuses && world.acknowledged < 2 {
                    next.push(World { acknowledged: world.acknowledged + 1, ..world });
                }
                // It finds the fence, or restarts.
                let owner = if is_swapped { Owner::Rejoins } else { Owner::Begins };
                next.extend((world.log.0 < 2).then_some(World { owner, ..world }));
            }
            Owner::Begins => {
                let is_done = is_swapped || self.has(Planted::NeverRejoins);
                let owner = if is_done { Owner::Ships } else { Owner::Rejoins };
                next.push(World { owner, log: (world.log.0 + 1, false), ..world });
            }
            Owner::Rejoins => {
                let world = self.propose(world, Proposal::Register(OWNER));
                let tail =
                    self.catalogs[world.catalog].unreplicated_suffix(NodeId(OWNER), TopicId(1));
                let refuses = tail.is_some() && !self.has(Planted::EpochUnchecked);
                let owner = if is_swapped { Owner::Begins } else { Owner::Ships };
                next.push(World { owner, refuses, ..world });
            }
        }
        next
    }

    fn heir_step(&mut self, mut world: World, at: usize) -> World {
        let heir = HEIRS[at];
        world.heirs[at] = match world.heirs[at] {
            Heir::Idle if claim(&self.catalogs[world.catalog], heir, 0).topics.is_empty() => {
                Heir::Idle
            }
            Heir::Idle => Heir::Knows(world.catalog),
            Heir::Knows(seen) => Heir::Found(seen, world.log.0),
            Heir::Found(seen, log) => {
                world.log.1 |= log == world.log.0 && !self.has(Planted::NoFence);
                Heir::Copied(seen, world.acknowledged)
            }
            Heir::Copied(seen, writes) => {
                let seen = if self.has(Planted::AttemptUnchecked) { world.catalog } else { seen };
                world = self.propose(world, Proposal::Claim(heir, seen));
                let owners = ["/default/t", "/default/t-dlq"]
                    .map(|it| owner(&self.catalogs[world.catalog], it));
                assert_eq!(owners[0], owners[1], "dead letters stay with their queue");
                world.taken = world.taken.or((owners[0] == heir).then_some(writes));
                Heir::Idle
            }
        };
        world
    }

    fn next(&mut self, world: World) -> Vec<World> {
        let mut next = self.owner_steps(world);
        next.extend([0, 1].map(|at| self.heir_step(world, at)));
        for broker in [OWNER, HEIRS[0]] {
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

/// In how many worlds the topic has failed over, or one in which something is lost.
fn explore(planted: Option<Planted>) -> Result<usize, World> {
    let mut model = Model { planted, catalogs: vec![shared()], steps: BTreeMap::new() };
    let first = World {
        catalog: 0,
        owner: Owner::Ships,
        refuses: false,
        log: (0, false),
        acknowledged: 0,
        heirs: [Heir::Idle; 2],
        taken: None,
        losses: 0,
    };
    let (mut seen, mut open) = (BTreeSet::from([first]), vec![first]);
    while let Some(world) = open.pop() {
        if world.taken.is_some_and(|has| has < world.acknowledged) {
            return Err(world);
        }
        open.extend(model.next(world).into_iter().filter(|next| seen.insert(*next)));
    }
    Ok(seen.iter().filter(|world| world.taken.is_some()).count())
}

#[test]
fn no_order_of_steps_loses_what_was_acknowledged() {
    let failed_over = explore(None).expect("nothing is lost");
    assert!(failed_over > 1_000, "{failed_over}");
}

#[test]
fn each_planted_mistake_loses_something() {
    use Planted::*;
    for planted in [RejoinsBeforeItBegins, NeverRejoins, EpochUnchecked, NoFence, AttemptUnchecked]
    {
        assert!(explore(Some(planted)).is_err(), "{planted:?}");
    }
}
