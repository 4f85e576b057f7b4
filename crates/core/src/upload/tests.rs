//! Model check of the upload and fencing protocol. It explores every order of object store
//! responses for one owner and up to two successors, and checks that injected bugs are detected.

use super::*;
use std::collections::BTreeSet;

/// The explored configurations, as (objects uploaded, successors). Raising both at once takes a
/// minute and finds nothing more.
const SCENARIOS: [(u64, usize); 2] = [(2, 1), (1, 2)];

/// A protocol bug that the model check must detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProtocolBug {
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
enum Requester {
    Owner,
    Successor(usize),
}

/// One state of the model: the object store, the owner, the successors and the pending requests.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct UploadModel {
    /// Number of objects that the owner will upload.
    object_count: u64,
    store: BTreeMap<u64, ObjectContent>,
    owner: UploadTracker,
    successors: Vec<Option<LogFencer>>,
    /// Requests that have not received a response yet.
    pending: BTreeSet<(Requester, ObjectRequest)>,
    /// Create requests that timed out at the sender but may still reach the object store.
    late: BTreeSet<(Requester, u64)>,
}

impl UploadModel {
    fn begin((shipped, successors): (u64, usize)) -> UploadModel {
        UploadModel {
            object_count: shipped,
            store: BTreeMap::new(),
            owner: UploadTracker::default(),
            successors: vec![None; successors],
            pending: BTreeSet::new(),
            late: BTreeSet::new(),
        }
    }

    fn object(requester: Requester, number: u64) -> ObjectContent {
        match requester {
            Requester::Owner => ObjectContent::Batch(WriteId(number.into())),
            Requester::Successor(_) => ObjectContent::Fence,
        }
    }

    /// Applies a create request to the object store, and returns whether the object is new.
    fn arrive(&mut self, requester: Requester, number: u64) -> bool {
        let is_new = !self.store.contains_key(&number);
        self.store.entry(number).or_insert(UploadModel::object(requester, number));
        is_new
    }

    fn send(&mut self, requester: Requester, request: Option<ObjectRequest>) {
        self.pending.extend(request.map(|request| (requester, request)));
    }

    fn respond_to_create(
        mut self,
        requester: Requester,
        number: u64,
        outcome: CreateOutcome,
    ) -> UploadModel {
        let next = match requester {
            Requester::Owner => self.owner.on_create(number, outcome),
            Requester::Successor(successor) => self.successors[successor]
                .as_mut()
                .and_then(|successor| successor.on_create(outcome)),
        };
        self.send(requester, next);
        self
    }

    /// Returns all states reachable in one step.
    fn next(&self, mistake: Option<ProtocolBug>) -> Vec<UploadModel> {
        let mut next = Vec::new();
        let mut owner = self.clone();
        if owner.owner.last < self.object_count {
            let id = WriteId((owner.owner.last + 1).into());
            let request = owner.owner.start_upload(id);
            owner.send(Requester::Owner, request);
            next.push(owner);
        }
        // Successors are interchangeable, so only the first unstarted one is started.
        if let Some(successor) = self.successors.iter().position(Option::is_none) {
            let mut world = self.clone();
            let (made, request) = LogFencer::after(0);
            world.successors[successor] = Some(made);
            world.send(Requester::Successor(successor), Some(request));
            next.push(world);
        }
        for &(requester, request) in &self.pending {
            let mut world = self.clone();
            world.pending.remove(&(requester, request));
            match request {
                ObjectRequest::Read(number) => {
                    let found = world.store.get(&number).copied();
                    let then = match requester {
                        Requester::Owner => world.owner.on_read(number, found),
                        Requester::Successor(successor) => world.successors[successor]
                            .as_mut()
                            .and_then(|successor| successor.on_read(found)),
                    };
                    world.send(requester, then);
                    next.push(world);
                }
                ObjectRequest::Create(number) => {
                    let exists = match (mistake, requester) {
                        (Some(ProtocolBug::TrustsExists), Requester::Owner) => {
                            CreateOutcome::Created
                        }
                        _ => CreateOutcome::Exists,
                    };
                    // The request arrives, and the response is either delivered or lost.
                    let mut arrived = world.clone();
                    let outcome = if arrived.arrive(requester, number) {
                        CreateOutcome::Created
                    } else {
                        exists
                    };
                    next.push(arrived.clone().respond_to_create(requester, number, outcome));
                    next.push(arrived.respond_to_create(requester, number, CreateOutcome::Unknown));
                    // The request may arrive later, and the response is anything but success.
                    let mut late = world;
                    late.late.insert((requester, number));
                    next.push(late.clone().respond_to_create(requester, number, exists));
                    next.push(late.respond_to_create(requester, number, CreateOutcome::Unknown));
                }
            }
        }
        for &(requester, number) in &self.late {
            let mut world = self.clone();
            world.late.remove(&(requester, number));
            world.arrive(requester, number);
            next.push(world);
        }
        if mistake == Some(ProtocolBug::DeletesFences) {
            let mut world = self.clone();
            world.store.retain(|_, object| *object != ObjectContent::Fence);
            next.push(world);
        }
        next
    }

    /// Returns the highest object number that the owner has acknowledged.
    fn acked(&self, mistake: Option<ProtocolBug>) -> u64 {
        let created = self.owner.in_flight.iter().filter(|(_, (_, exists))| *exists);
        match mistake {
            Some(ProtocolBug::AcksOutOfOrder) => created.map(|(number, _)| *number).next_back(),
            _ => None,
        }
        .unwrap_or(self.owner.stored())
    }

    /// Returns the object number at which each successor considers the log to end.
    fn seals(&self, mistake: Option<ProtocolBug>) -> Vec<u64> {
        let seal = |successor: &LogFencer| match mistake {
            Some(ProtocolBug::SealsFirst) => Some(successor.at),
            // The stalest possible listing is empty.
            Some(ProtocolBug::TrustsLists) => Some(1),
            _ => successor.fence_number(),
        };
        self.successors.iter().flatten().filter_map(seal).collect()
    }

    fn holds_invariant(&self, mistake: Option<ProtocolBug>) -> bool {
        let seals = self.seals(mistake);
        let holds = |seal: &u64| {
            let is_whole = (1..*seal).all(|number| {
                matches!(self.store.get(&number), Some(ObjectContent::Batch(WriteId(id))) if *id == number.into())
            });
            is_whole && self.acked(mistake) < *seal
        };
        seals.iter().all(holds) && seals.windows(2).all(|two| two[0] == two[1])
    }
}

/// Explores all reachable states. Returns their count, or the first state that violates the
/// invariant.
fn explore(mistake: Option<ProtocolBug>) -> Result<usize, Box<UploadModel>> {
    let mut open: Vec<UploadModel> = SCENARIOS.map(UploadModel::begin).into();
    let mut seen: BTreeSet<UploadModel> = open.iter().cloned().collect();
    while let Some(world) = open.pop() {
        if !world.holds_invariant(mistake) {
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
fn each_injected_bug_violates_the_invariant() {
    use ProtocolBug::{AcksOutOfOrder, DeletesFences, SealsFirst, TrustsExists, TrustsLists};
    for mistake in [TrustsExists, AcksOutOfOrder, DeletesFences, SealsFirst, TrustsLists] {
        assert!(explore(Some(mistake)).is_err(), "{mistake:?} went unnoticed");
    }
}

#[test]
fn an_owner_stops_at_a_fence_or_a_foreign_object() {
    for (found, end) in [
        (ObjectContent::Fence, UploadStop::Fenced),
        (ObjectContent::Batch(WriteId(9)), UploadStop::Foreign(1)),
    ] {
        let mut owner = UploadTracker::default();
        assert_eq!(owner.start_upload(WriteId(1)), Some(ObjectRequest::Create(1)));
        assert_eq!(owner.on_create(1, CreateOutcome::Exists), Some(ObjectRequest::Read(1)));
        assert_eq!(owner.on_read(1, Some(found)), None);
        assert_eq!(
            (owner.stop_reason(), owner.start_upload(WriteId(2)), owner.stored()),
            (Some(end), None, 0)
        );
    }
}

#[test]
fn concurrent_uploads_are_limited() {
    let mut owner = UploadTracker::default();
    let begun = (1..).map_while(|id| owner.start_upload(WriteId(id))).count();
    assert_eq!(begun, IN_FLIGHT_MAX);
    assert_eq!(owner.on_create(2, CreateOutcome::Created), None);
    assert_eq!((owner.stored(), owner.start_upload(WriteId(9))), (0, None));
    assert_eq!(owner.on_create(1, CreateOutcome::Created), None);
    assert_eq!(
        (owner.stored(), owner.start_upload(WriteId(9))),
        (2, Some(ObjectRequest::Create(5)))
    );
}
