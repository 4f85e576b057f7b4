//! Model check of the upload and fencing protocol. It explores every order of object store
//! responses for one owner and up to two successors, and checks that injected bugs are detected.

use super::*;
use std::collections::BTreeSet;

/// The explored configurations, as (objects uploaded, successors). Raising both at once takes a
/// minute and finds nothing more.
const CASTS: [(u64, usize); 2] = [(2, 1), (1, 2)];

/// A protocol bug that the model check must detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mistake {
    /// The owner treats "already exists" as a successful create.
    TrustsExists,
    /// The owner acknowledges objects as they are stored, without waiting for earlier ones.
    AcksOutOfOrder,
    /// Garbage collection deletes a fence.
    DeletesFences,
    /// A successor records the end of the log in the catalog before the fence exists.
    SealsFirst,
    /// A successor takes the end of the log from an object listing, which may be stale.
    TrustsLists,
}

/// The sender of an object store request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Who {
    Owner,
    Heir(usize),
}

/// One state of the model: the object store, the owner, the successors and the pending requests.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct World {
    /// Number of objects that the owner will upload.
    shipped: u64,
    store: BTreeMap<u64, Object>,
    owner: Shipper,
    heirs: Vec<Option<Heir>>,
    /// Requests that have not received a response yet.
    asked: BTreeSet<(Who, Ask)>,
    /// Create requests that timed out at the sender but may still reach the object store.
    late: BTreeSet<(Who, u64)>,
}

impl World {
    fn begin((shipped, heirs): (u64, usize)) -> World {
        World {
            shipped,
            store: BTreeMap::new(),
            owner: Shipper::default(),
            heirs: vec![None; heirs],
            asked: BTreeSet::new(),
            late: BTreeSet::new(),
        }
    }

    fn object(who: Who, number: u64) -> Object {
        match who {
            Who::Owner => Object::Batch(WriteId(number.into())),
            Who::Heir(_) => Object::Fence,
        }
    }

    /// Applies a create request to the object store, and returns whether the object is new.
    fn arrive(&mut self, who: Who, number: u64) -> bool {
        let is_new = !self.store.contains_key(&number);
        self.store.entry(number).or_insert(World::object(who, number));
        is_new
    }

    fn ask(&mut self, who: Who, ask: Option<Ask>) {
        self.asked.extend(ask.map(|ask| (who, ask)));
    }

    fn tell_created(mut self, who: Who, number: u64, said: Created) -> World {
        let next = match who {
            Who::Owner => self.owner.created(number, said),
            Who::Heir(heir) => self.heirs[heir].as_mut().and_then(|heir| heir.created(said)),
        };
        self.ask(who, next);
        self
    }

    /// Returns all states reachable in one step.
    fn next(&self, mistake: Option<Mistake>) -> Vec<World> {
        let mut next = Vec::new();
        let mut owner = self.clone();
        if owner.owner.last < self.shipped {
            let id = WriteId((owner.owner.last + 1).into());
            let ask = owner.owner.ship(id);
            owner.ask(Who::Owner, ask);
            next.push(owner);
        }
        // Successors are interchangeable, so only the first unstarted one is started.
        if let Some(heir) = self.heirs.iter().position(Option::is_none) {
            let mut world = self.clone();
            let (made, ask) = Heir::after(0);
            world.heirs[heir] = Some(made);
            world.ask(Who::Heir(heir), Some(ask));
            next.push(world);
        }
        for &(who, ask) in &self.asked {
            let mut world = self.clone();
            world.asked.remove(&(who, ask));
            match ask {
                Ask::Look(number) => {
                    let found = world.store.get(&number).copied();
                    let then = match who {
                        Who::Owner => world.owner.looked(number, found),
                        Who::Heir(heir) => {
                            world.heirs[heir].as_mut().and_then(|heir| heir.looked(found))
                        }
                    };
                    world.ask(who, then);
                    next.push(world);
                }
                Ask::Create(number) => {
                    let exists = match (mistake, who) {
                        (Some(Mistake::TrustsExists), Who::Owner) => Created::Yes,
                        _ => Created::Exists,
                    };
                    // The request arrives, and the response is either delivered or lost.
                    let mut arrived = world.clone();
                    let said = if arrived.arrive(who, number) { Created::Yes } else { exists };
                    next.push(arrived.clone().tell_created(who, number, said));
                    next.push(arrived.tell_created(who, number, Created::Silence));
                    // The request may arrive later, and the response is anything but success.
                    let mut late = world;
                    late.late.insert((who, number));
                    next.push(late.clone().tell_created(who, number, exists));
                    next.push(late.tell_created(who, number, Created::Silence));
                }
            }
        }
        for &(who, number) in &self.late {
            let mut world = self.clone();
            world.late.remove(&(who, number));
            world.arrive(who, number);
            next.push(world);
        }
        if mistake == Some(Mistake::DeletesFences) {
            let mut world = self.clone();
            world.store.retain(|_, object| *object != Object::Fence);
            next.push(world);
        }
        next
    }

    /// Returns the highest object number that the owner has acknowledged.
    fn acked(&self, mistake: Option<Mistake>) -> u64 {
        let there = self.owner.under_way.iter().filter(|(_, (_, is_there))| *is_there);
        match mistake {
            Some(Mistake::AcksOutOfOrder) => there.map(|(number, _)| *number).next_back(),
            _ => None,
        }
        .unwrap_or(self.owner.stored())
    }

    /// Returns the object number at which each successor considers the log to end.
    fn seals(&self, mistake: Option<Mistake>) -> Vec<u64> {
        let seal = |heir: &Heir| match mistake {
            Some(Mistake::SealsFirst) => Some(heir.at),
            // The stalest possible listing is empty.
            Some(Mistake::TrustsLists) => Some(1),
            _ => heir.sealed(),
        };
        self.heirs.iter().flatten().filter_map(seal).collect()
    }

    fn keeps_the_law(&self, mistake: Option<Mistake>) -> bool {
        let seals = self.seals(mistake);
        let holds = |seal: &u64| {
            let is_whole = (1..*seal).all(|number| {
                matches!(self.store.get(&number), Some(Object::Batch(WriteId(id))) if *id == number.into())
            });
            is_whole && self.acked(mistake) < *seal
        };
        seals.iter().all(holds) && seals.windows(2).all(|two| two[0] == two[1])
    }
}

/// Explores all reachable states. Returns their count, or the first state that violates the
/// invariant.
fn explore(mistake: Option<Mistake>) -> Result<usize, Box<World>> {
    let mut open: Vec<World> = CASTS.map(World::begin).into();
    let mut seen: BTreeSet<World> = open.iter().cloned().collect();
    while let Some(world) = open.pop() {
        if !world.keeps_the_law(mistake) {
            return Err(Box::new(world));
        }
        for next in world.next(mistake) {
            if seen.insert(next.clone()) {
                open.push(next);
            }
        }
    }
    Ok(seen.len())
}

#[test]
fn what_was_acknowledged_is_below_every_fence_in_every_order_of_answers() {
    match explore(None) {
        Ok(worlds) => assert!(worlds > 1_000, "only {worlds} states were explored"),
        Err(world) => panic!("{world:#?}"),
    }
}

#[test]
fn each_known_mistake_breaks_the_law() {
    use Mistake::{AcksOutOfOrder, DeletesFences, SealsFirst, TrustsExists, TrustsLists};
    for mistake in [TrustsExists, AcksOutOfOrder, DeletesFences, SealsFirst, TrustsLists] {
        assert!(explore(Some(mistake)).is_err(), "{mistake:?} went unnoticed");
    }
}

#[test]
fn an_owner_that_finds_a_fence_or_a_stranger_stops() {
    for (found, end) in [(Object::Fence, End::Fenced), (Object::Batch(WriteId(9)), End::Foreign(1))]
    {
        let mut owner = Shipper::default();
        assert_eq!(owner.ship(WriteId(1)), Some(Ask::Create(1)));
        assert_eq!(owner.created(1, Created::Exists), Some(Ask::Look(1)));
        assert_eq!(owner.looked(1, Some(found)), None);
        assert_eq!((owner.end(), owner.ship(WriteId(2)), owner.stored()), (Some(end), None, 0));
    }
}

#[test]
fn no_more_is_under_way_than_may_be() {
    let mut owner = Shipper::default();
    let begun = (1..).map_while(|id| owner.ship(WriteId(id))).count();
    assert_eq!(begun, UNDER_WAY_MAX);
    assert_eq!(owner.created(2, Created::Yes), None);
    assert_eq!((owner.stored(), owner.ship(WriteId(9))), (0, None));
    assert_eq!(owner.created(1, Created::Yes), None);
    assert_eq!((owner.stored(), owner.ship(WriteId(9))), (2, Some(Ask::Create(5))));
}
