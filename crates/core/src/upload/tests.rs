//! Model check of the upload and fencing protocol. It explores every order of object store
//! responses for one owner and up to two successors, and checks that injected bugs are detected.

use super::*;
use std::collections::BTreeSet;

/// The configurations that the model check explores, as (objects uploaded, brokers taking over).
/// Raising both at once takes a minute and finds nothing more.
const SCENARIOS: [(u64, usize); 2] = [(2, 1), (1, 2)];

/// A protocol bug that the model check must detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProtocolBug {
    /// The uploading broker treats an "already exists" response as a successful create.
    TrustsExists,
    /// The uploading broker acknowledges objects as they are stored, without waiting for earlier
    /// ones.
    AcksOutOfOrder,
    /// Garbage collection deletes a fence.
    DeletesFences,
    /// The broker that takes over records the end of the log in the catalog before its fence object
    /// exists.
    SealsFirst,
    /// The broker that takes over finds the end of the log by listing objects, although a listing
    /// may be stale.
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
    fn begin((upload_count, successors): (u64, usize)) -> UploadModel {
        UploadModel {
            object_count: upload_count,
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
    fn next(&self, bug: Option<ProtocolBug>) -> Vec<UploadModel> {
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
            let mut model = self.clone();
            let (fencer, request) = LogFencer::after(0);
            model.successors[successor] = Some(fencer);
            model.send(Requester::Successor(successor), Some(request));
            next.push(model);
        }
        for &(requester, request) in &self.pending {
            let mut model = self.clone();
            model.pending.remove(&(requester, request));
            match request {
                ObjectRequest::Read(number) => {
                    let found = model.store.get(&number).copied();
                    let follow_up = match requester {
                        Requester::Owner => model.owner.on_read(number, found),
                        Requester::Successor(successor) => model.successors[successor]
                            .as_mut()
                            .and_then(|successor| successor.on_read(found)),
                    };
                    model.send(requester, follow_up);
                    next.push(model);
                }
                ObjectRequest::Create(number) => {
                    let exists = match (bug, requester) {
                        (Some(ProtocolBug::TrustsExists), Requester::Owner) => {
                            CreateOutcome::Created
                        }
                        _ => CreateOutcome::Exists,
                    };
                    // The request arrives, and the response is either delivered or lost.
                    let mut arrived = model.clone();
                    let outcome = if arrived.arrive(requester, number) {
                        CreateOutcome::Created
                    } else {
                        exists
                    };
                    next.push(arrived.clone().respond_to_create(requester, number, outcome));
                    next.push(arrived.respond_to_create(requester, number, CreateOutcome::Unknown));
                    // The request may arrive later, and the response is anything but success.
                    let mut late = model;
                    late.late.insert((requester, number));
                    next.push(late.clone().respond_to_create(requester, number, exists));
                    next.push(late.respond_to_create(requester, number, CreateOutcome::Unknown));
                }
            }
        }
        for &(requester, number) in &self.late {
            let mut model = self.clone();
            model.late.remove(&(requester, number));
            model.arrive(requester, number);
            next.push(model);
        }
        if bug == Some(ProtocolBug::DeletesFences) {
            let mut model = self.clone();
            model.store.retain(|_, object| *object != ObjectContent::Fence);
            next.push(model);
        }
        next
    }

    /// Returns the highest object number that the owner has acknowledged.
    fn acked(&self, bug: Option<ProtocolBug>) -> u64 {
        let created = self.owner.in_flight.iter().filter(|(_, (_, exists))| *exists);
        match bug {
            Some(ProtocolBug::AcksOutOfOrder) => created.map(|(number, _)| *number).next_back(),
            _ => None,
        }
        .unwrap_or(self.owner.stored())
    }

    /// Returns the object number at which each successor considers the log to end.
    fn seals(&self, bug: Option<ProtocolBug>) -> Vec<u64> {
        let seal = |successor: &LogFencer| match bug {
            Some(ProtocolBug::SealsFirst) => Some(successor.at),
            // The stalest possible listing is empty.
            Some(ProtocolBug::TrustsLists) => Some(1),
            _ => successor.fence_number(),
        };
        self.successors.iter().flatten().filter_map(seal).collect()
    }

    fn holds_invariant(&self, bug: Option<ProtocolBug>) -> bool {
        let seals = self.seals(bug);
        let holds = |seal: &u64| {
            let is_whole = (1..*seal).all(|number| {
                matches!(
                    self.store.get(&number),
                    Some(ObjectContent::Batch(WriteId(id))) if *id == number.into()
                )
            });
            is_whole && self.acked(bug) < *seal
        };
        seals.iter().all(holds) && seals.windows(2).all(|two| two[0] == two[1])
    }
}

/// Explores all reachable states. Returns their count, or the first state that violates the
/// invariant.
fn explore(bug: Option<ProtocolBug>) -> Result<usize, Box<UploadModel>> {
    let mut frontier: Vec<UploadModel> = SCENARIOS.map(UploadModel::begin).into();
    let mut seen: BTreeSet<UploadModel> = frontier.iter().cloned().collect();
    while let Some(model) = frontier.pop() {
        if !model.holds_invariant(bug) {
            return Err(Box::new(model));
        }
        for next in model.next(bug) {
            if seen.insert(next.clone()) {
                frontier.push(next);
            }
        }
    }
    Ok(seen.len())
}

#[test]
fn acknowledged_objects_precede_every_fence_in_all_interleavings() {
    match explore(None) {
        Ok(states) => assert!(states > 1_000, "only {states} states were explored"),
        Err(model) => panic!("{model:#?}"),
    }
}

#[test]
fn each_injected_bug_violates_the_invariant() {
    use ProtocolBug::{AcksOutOfOrder, DeletesFences, SealsFirst, TrustsExists, TrustsLists};
    for bug in [TrustsExists, AcksOutOfOrder, DeletesFences, SealsFirst, TrustsLists] {
        assert!(explore(Some(bug)).is_err(), "{bug:?} went unnoticed");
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
    let started = (1..).map_while(|id| owner.start_upload(WriteId(id))).count();
    assert_eq!(started, IN_FLIGHT_MAX);
    assert_eq!(owner.on_create(2, CreateOutcome::Created), None);
    assert_eq!((owner.stored(), owner.start_upload(WriteId(9))), (0, None));
    assert_eq!(owner.on_create(1, CreateOutcome::Created), None);
    assert_eq!(
        (owner.stored(), owner.start_upload(WriteId(9))),
        (2, Some(ObjectRequest::Create(5)))
    );
}
