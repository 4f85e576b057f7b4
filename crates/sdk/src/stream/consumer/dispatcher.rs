//! The process-wide [`Scheduler`], which decides when each task runs, and the code that carries out
//! its decisions.
//!
//! The scheduler's effects are applied under the dispatcher's lock, so that they keep their order.
//! That lock comes first in the lock order.

use super::scheduler::{Effect, Scheduler, TicketId, WorkerId};
use super::slots::{Flow, PlaceId, Slots};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::LazyLock;
use std::time::Instant;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};

static DISPATCHER: LazyLock<Mutex<Dispatcher>> = LazyLock::new(Mutex::default);

tokio::task_local! {
    /// The task whose handler is being polled.
    static CURRENT: Turn;
}

type FlowSender = Box<dyn Fn(Flow) + Send>;

#[derive(Default)]
struct Dispatcher {
    scheduler: Scheduler,
    last_id: u64,
    runtimes: HashMap<WorkerId, Handle>,
    places: HashMap<PlaceId, (WorkerId, FlowSender)>,
    /// The channels that start the delivered tasks which are still waiting to run.
    admissions: HashMap<TicketId, oneshot::Sender<()>>,
    standbys: HashMap<TicketId, watch::Sender<bool>>,
}

/// Passes an event of `worker` to the scheduler, and carries out the resulting effects.
fn dispatch<T>(worker: WorkerId, event: impl FnOnce(&mut Dispatcher) -> T) -> T {
    let mut dispatcher = DISPATCHER.lock();
    let result = event(&mut dispatcher);
    for effect in dispatcher.scheduler.plan(worker, Instant::now()) {
        dispatcher.apply(effect);
    }
    result
}

impl Dispatcher {
    fn apply(&mut self, effect: Effect) {
        match effect {
            Effect::Flow(place, flow) => {
                if let Some((_, send)) = self.places.get(&place) {
                    send(flow);
                }
            }
            Effect::Run(id) => {
                // Ignore a failure to start the task, because it may have lost its lease.
                let _ = self.admissions.remove(&id).map(|admit| admit.send(()));
            }
            Effect::Release(id) => drop(self.admissions.remove(&id)),
            Effect::SetStandby(id, is_on_standby) => {
                if let Some(standby) = self.standbys.get(&id) {
                    standby.send_replace(is_on_standby);
                }
            }
            Effect::Wake(worker, at) => {
                if let Some(runtime) = self.runtimes.get(&worker) {
                    runtime.spawn(async move {
                        tokio::time::sleep_until(at.into()).await;
                        dispatch(worker, |_| ());
                    });
                }
            }
        }
    }
}

/// One worker's handle on the scheduler.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Intake(WorkerId);

impl Intake {
    /// Adds a worker, which must later be [removed](Self::remove).
    pub(crate) fn new(concurrency: u32) -> Intake {
        let mut dispatcher = DISPATCHER.lock();
        dispatcher.last_id += 1;
        let worker = dispatcher.last_id;
        dispatcher.scheduler.add(worker, concurrency);
        dispatcher.runtimes.insert(worker, Handle::current());
        Intake(worker)
    }

    /// Withdraws the worker's credit, and releases its tasks that have not started.
    pub(crate) fn stop(self) {
        dispatch(self.0, |dispatcher| dispatcher.scheduler.stop(self.0));
    }

    pub(crate) fn remove(self) {
        dispatch(self.0, |dispatcher| {
            dispatcher.scheduler.remove(self.0);
            dispatcher.runtimes.remove(&self.0);
            dispatcher.places.retain(|_, (worker, _)| *worker != self.0);
        });
    }

    pub(super) fn open(self, place: PlaceId, send: FlowSender) {
        dispatch(self.0, |dispatcher| {
            if let Some(slots) = dispatcher.scheduler.slots(self.0) {
                slots.open(place);
                dispatcher.places.insert(place, (self.0, send));
            }
        });
    }

    pub(super) fn close(self, place: PlaceId) {
        dispatch(self.0, |dispatcher| {
            dispatcher.places.remove(&place);
            if let Some(slots) = dispatcher.scheduler.slots(self.0) {
                slots.close(place);
            }
        });
    }

    pub(super) fn change_slots(self, change: impl FnOnce(&mut Slots)) {
        dispatch(self.0, |dispatcher| dispatcher.scheduler.slots(self.0).map(change));
    }

    pub(super) fn deliver(self, place: PlaceId, runs_alone: bool) -> Admission {
        let (admit, admitted) = oneshot::channel();
        let (set_standby, standby) = watch::channel(runs_alone);
        let id = dispatch(self.0, |dispatcher| {
            dispatcher.last_id += 1;
            let id = dispatcher.last_id;
            dispatcher.admissions.insert(id, admit);
            dispatcher.standbys.insert(id, set_standby);
            dispatcher.scheduler.deliver(id, self.0, place, runs_alone);
            id
        });
        Admission { turn: Turn { worker: self.0, id }, admitted, standby }
    }
}

/// The channels through which the scheduler controls one delivered task. Dropping this value
/// removes the task from the scheduler.
#[derive(Debug)]
pub(crate) struct Admission {
    pub(crate) turn: Turn,
    /// Succeeds when the handler may run, and fails if the task must be released.
    pub(crate) admitted: oneshot::Receiver<()>,
    /// Whether the lease must be on standby, where a crash of this process costs the task no
    /// attempt. Each change needs a [`Turn::confirm`].
    pub(crate) standby: watch::Receiver<bool>,
}

impl Drop for Admission {
    fn drop(&mut self) {
        self.turn.end();
    }
}

/// One task's handle on the scheduler.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Turn {
    worker: WorkerId,
    id: TicketId,
}

impl Turn {
    /// Runs the task's handler, and then frees its slot.
    pub(crate) async fn run<T>(self, handler: impl Future<Output = T>) -> T {
        let result = CURRENT.scope(self, handler).await;
        dispatch(self.worker, |dispatcher| dispatcher.scheduler.vacate(self.id));
        result
    }

    pub(crate) fn confirm(self, is_answered: bool) {
        dispatch(self.worker, |dispatcher| dispatcher.scheduler.confirmed(self.id, is_answered));
    }

    pub(crate) fn end(self) {
        dispatch(self.worker, |dispatcher| {
            dispatcher.scheduler.end(self.id);
            dispatcher.admissions.remove(&self.id);
            dispatcher.standbys.remove(&self.id);
        });
    }

    fn add_waits(self, waits: i32) {
        dispatch(self.worker, |dispatcher| dispatcher.scheduler.add_waits(self.id, waits));
    }
}

/// A guard that marks the current handler as waiting for another task, which may need to run in
/// this process.
#[derive(Debug)]
pub(crate) struct Waiting(Turn);

impl Waiting {
    /// Marks the current handler as waiting for another task. Returns `None` outside of a handler.
    pub(crate) fn begin() -> Option<Waiting> {
        let turn = CURRENT.try_with(|turn| *turn).ok()?;
        turn.add_waits(1);
        Some(Waiting(turn))
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.add_waits(-1);
    }
}
