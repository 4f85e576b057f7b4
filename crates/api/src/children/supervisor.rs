//! The event loop that publishes and watches the children of one partition's tasks. It runs the I/O
//! that [`Lanes`] and [`Watches`] ask for as background *jobs*, and feeds the results back.

use super::family::Family;
use super::lanes::{LaneId, Lanes, Round, Spawn};
use super::watch::{self, Found};
use super::watches::{Append, Call, Load, Loaded, ParentId, SharedChild, Watches};
use super::{cancel, publish, shared};
use danube_broker_access::shares::{Permit, Resource};
use danube_broker_telemetry::Clock;
use danube_broker_topics::spawn_board::{Obstacle, Obstructed, SpawnNews};
use danube_core::{Fault, FaultKind, Offset, TopicName};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::{AbortHandle, JoinError, JoinSet};
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep};
use tokio_util::sync::CancellationToken;

/// How often a supervisor looks for parents that have ended before their children, and for
/// cancellations to pass on.
const SWEEP_INTERVAL: Duration = Duration::from_secs(2);
/// The number of periodic sweeps after which an idle supervisor exits. An overloaded supervisor
/// waits as long before it rotates the parents whose children it watches.
const SWEEPS_OF_WAITING: u32 = 5;
/// Maximum number of unfinished parents that one periodic sweep checks. The next sweep continues
/// there.
const PARENTS_PER_SWEEP: usize = 2_048;
/// This many watched children count as one watcher under the broker's limit on watchers.
const CHILDREN_PER_WATCHER: usize = 100;
/// A request for the results of child tasks is delayed by this much per watched child, to batch the
/// results. Each request's work grows with the number of children, so one request per result would
/// take quadratic time.
const DELAY_PER_CHILD: Duration = Duration::from_micros(25);
/// The delay after a first failure. It doubles up to [`LAST_RETRY_DELAY`].
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(50);
const LAST_RETRY_DELAY: Duration = Duration::from_secs(2);
/// The retry delay after a failed operation on the partition that holds the parent tasks.
const LOCAL_RETRY_DELAY: Duration = Duration::from_millis(500);
/// Maximum number of attempts to restore the spawns that a crash has lost. No children are
/// published or watched meanwhile.
const RESTORE_TRIES: usize = 10;
/// How many parents can have children republished concurrently. A deduplicated child is republished
/// when the task that it duplicated is cancelled.
const CONCURRENT_COPIES: usize = 16;
/// A warning is logged each time the publishing of children to one topic has failed this many more
/// times, about once a minute.
const FAILURES_PER_WARNING: u32 = 30;

/// The result of one of the supervisor's background I/O operations.
enum Done {
    Read(Vec<(Spawn, Option<TopicName>)>),
    Round(LaneId, Result<Vec<Spawn>, Fault>),
    Load(Load, Result<Option<Loaded>, Fault>),
    Call { partition: TopicName, id: u64, result: Result<Found, Fault> },
    Append { parent: ParentId, is_stored: bool },
    Cancellation,
    Shared { parent: ParentId, children: Vec<SharedChild>, copies: Option<Vec<Option<Offset>>> },
    QueueLoaded,
}

struct Supervisor {
    family: Arc<Family>,
    lanes: Lanes,
    watches: Watches,
    jobs: JoinSet<Done>,
    calls: HashMap<u64, AbortHandle>,
    is_cancelling: bool,
    copies_in_progress: usize,
    has_dead_children: bool,
    /// What the watched children use of the broker's limit on watchers.
    watchers: Permit,
    /// The parent after which the next periodic sweep continues. `None` starts at the first.
    swept_to: Option<ParentId>,
    idle_sweeps: u32,
    crowded_sweeps: u32,
}

/// Supervises until there has been no work for a while, or the partition has `left` this broker.
pub(super) async fn run(
    family: Arc<Family>,
    inbox: &mut UnboundedReceiver<Vec<SpawnNews>>,
    left: &CancellationToken,
) {
    left.run_until_cancelled(supervise(Arc::clone(&family), inbox)).await;
    family.deps.topics.spawn_board().retain_obstacles(family.id, |_| false);
}

async fn supervise(family: Arc<Family>, inbox: &mut UnboundedReceiver<Vec<SpawnNews>>) {
    // Wait for pending writes, so that the initial scan sees every change that was reported to an
    // earlier supervisor.
    while after_delay_if_failed(&family, family.barrier().await).await.is_err() {}
    // Restore the spawns that a crash has lost before publishing any others. Once a later spawn is
    // published, an earlier one of the same producer is refused.
    for _ in 0..RESTORE_TRIES {
        if after_delay_if_failed(&family, family.restore_spawns().await).await.is_ok() {
            break;
        }
    }
    let mut supervisor = Supervisor::new(family);
    let mut sweeps = interval_at(Instant::now() + SWEEP_INTERVAL, SWEEP_INTERVAL);
    sweeps.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while supervisor.idle_sweeps < SWEEPS_OF_WAITING {
        supervisor.start_jobs();
        tokio::select! {
            Some(news) = inbox.recv() => supervisor.on_news(news),
            Some(done) = supervisor.jobs.join_next() => supervisor.on_jobs(done),
            _ = sweeps.tick() => supervisor.sweep(),
        }
    }
}

/// Logs a failure on the parents' own partition, and delays its retry.
async fn after_delay_if_failed<T>(family: &Family, result: Result<T, Fault>) -> Result<T, Fault> {
    if let Err(fault) = &result {
        let topic = &family.name;
        if matches!(fault.kind, FaultKind::Retry | FaultKind::Exhausted) {
            tracing::debug!(%topic, %fault, "the children of tasks are delayed");
        } else {
            tracing::warn!(%topic, %fault, "cannot supervise the children of tasks; retrying");
        }
        sleep(LOCAL_RETRY_DELAY).await;
    }
    result
}

fn retry_delay(failures: u32) -> Duration {
    let Some(doublings) = failures.checked_sub(1) else { return Duration::ZERO };
    LAST_RETRY_DELAY.min(FIRST_RETRY_DELAY * (1 << doublings.min(10)))
}

/// Sleeps, unless the delay is below the timer's resolution.
async fn pause(delay: Duration) {
    if delay >= Duration::from_millis(1) {
        sleep(delay).await;
    }
}

fn tasks_of(parents: impl Iterator<Item = ParentId>) -> BTreeSet<Offset> {
    parents.map(|parent| parent.task).collect()
}

impl Supervisor {
    fn new(family: Arc<Family>) -> Supervisor {
        let mut lanes = Lanes::default();
        let mut watches = Watches::new(family.name.clone());
        let (spawns, parents) = family.scan();
        spawns.into_iter().for_each(|spawn| lanes.add(spawn));
        parents.into_iter().for_each(|parent| watches.read(parent, 0));
        Supervisor {
            watchers: family.account(Resource::Watchers).empty_permit(),
            family,
            lanes,
            watches,
            jobs: JoinSet::new(),
            calls: HashMap::new(),
            is_cancelling: false,
            copies_in_progress: 0,
            has_dead_children: false,
            swept_to: None,
            idle_sweeps: 0,
            crowded_sweeps: 0,
        }
    }

    fn on_news(&mut self, news: Vec<SpawnNews>) {
        self.idle_sweeps = 0;
        for one in news {
            match one {
                SpawnNews::Spawn { subscription, id, spawn } => {
                    self.lanes.add(Spawn::new(subscription, id, &spawn));
                }
                SpawnNews::Cancelled => self.start_loading_queue(),
                SpawnNews::Rewritten { subscription, task } => {
                    self.watches.read(ParentId { subscription, task }, 0);
                }
            }
        }
    }

    /// Charges the watched children to the broker's limit on watchers, and returns whether more may
    /// be watched. As much of the limit as they use is left free for the requests that fetch their
    /// results.
    fn has_room(&mut self) -> bool {
        let needed = (self.watches.open_children() / CHILDREN_PER_WATCHER) as u64;
        let held = self.watchers.amount();
        if needed <= held {
            self.watchers.shrink_to(needed);
            return true;
        }
        self.watchers.grow_if_spare(needed - held, 0)
    }

    fn start_jobs(&mut self) {
        if let Some(spawns) = self.lanes.next_read() {
            self.start_read(spawns);
        }
        while let Some(round) = self.lanes.next_round() {
            self.start_round(round);
        }
        if self.has_room() {
            self.crowded_sweeps = 0;
            while let Some(load) = self.watches.next_load() {
                self.start_load(load);
            }
        }
        while let Some(append) = self.watches.next_append() {
            self.start_append(append);
        }
        while let Some(call) = self.watches.next_call() {
            self.start_call(call);
        }
        while self.copies_in_progress < CONCURRENT_COPIES
            && let Some((parent, children)) = self.watches.next_shared()
        {
            self.start_copies(parent, children);
        }
    }

    /// Loads the queue in the background, so that it applies the task cancellations that it has
    /// missed.
    fn start_loading_queue(&mut self) {
        let family = Arc::clone(&self.family);
        self.jobs.spawn(async move {
            while after_delay_if_failed(&family, family.barrier().await).await.is_err() {}
            Done::QueueLoaded
        });
    }

    fn start_copies(&mut self, parent: ParentId, children: Vec<SharedChild>) {
        self.copies_in_progress += 1;
        let family = Arc::clone(&self.family);
        self.jobs.spawn(async move {
            let result = shared::publish_again(&family, parent, &children).await;
            let copies = after_delay_if_failed(&family, result).await.ok();
            Done::Shared { parent, children, copies }
        });
    }

    fn on_copies(
        &mut self,
        parent: ParentId,
        children: Vec<SharedChild>,
        copies: Option<Vec<Option<Offset>>>,
    ) {
        self.copies_in_progress -= 1;
        let Some(copies) = copies else {
            self.watches.abandon(parent);
            return self.watches.read(parent, 0);
        };
        for (child, copy) in children.into_iter().zip(copies) {
            self.watches.on_shared(parent, child, copy);
        }
    }

    fn start_read(&mut self, spawns: Vec<Spawn>) {
        let family = Arc::clone(&self.family);
        self.jobs.spawn(async move {
            let result = publish::read_targets(&family, spawns).await;
            Done::Read(after_delay_if_failed(&family, result).await.unwrap_or_default())
        });
    }

    fn start_round(&mut self, round: Round) {
        let family = Arc::clone(&self.family);
        self.jobs.spawn(async move {
            pause(retry_delay(round.failures)).await;
            let result = publish::run_round(&family, &round).await;
            if let Err(fault) = &result
                && round.failures.saturating_add(1).is_multiple_of(FAILURES_PER_WARNING)
            {
                tracing::warn!(
                    topic = %family.name, to = %round.lane.target, %fault,
                    "cannot publish children or deferred tasks; retrying"
                );
            }
            Done::Round(round.lane, result)
        });
    }

    fn start_load(&mut self, load: Load) {
        let family = Arc::clone(&self.family);
        self.jobs.spawn(async move {
            let result = watch::load(&family, load).await;
            Done::Load(load, after_delay_if_failed(&family, result).await)
        });
    }

    fn start_append(&mut self, append: Append) {
        let family = Arc::clone(&self.family);
        let parent = append.parent;
        self.jobs.spawn(async move {
            let result = watch::append(&family, append).await;
            let is_stored = after_delay_if_failed(&family, result).await.unwrap_or(false);
            Done::Append { parent, is_stored }
        });
    }

    fn start_call(&mut self, Call { id, partition, offsets, failures, replaces }: Call) {
        if let Some(replaced) = replaces.and_then(|call| self.calls.remove(&call)) {
            replaced.abort();
        }
        let family = Arc::clone(&self.family);
        let job = self.jobs.spawn(async move {
            pause(retry_delay(failures).max(DELAY_PER_CHILD * offsets.len() as u32)).await;
            let result = watch::call(&family, &partition, offsets).await;
            Done::Call { partition, id, result }
        });
        self.calls.insert(id, job);
    }

    fn start_cancellations(&mut self) {
        let parents = self.family.cancelled_parents();
        if parents.is_empty() {
            return;
        }
        self.is_cancelling = true;
        let family = Arc::clone(&self.family);
        self.jobs.spawn(async move {
            let result = cancel::pass_on_pending(&family, parents).await;
            // The next periodic sweep retries the cancellations that are still pending.
            let _ = after_delay_if_failed(&family, result).await;
            Done::Cancellation
        });
    }

    /// Handles the results of all completed background operations together, so that their follow-up
    /// work is batched.
    fn on_jobs(&mut self, first: Result<Done, JoinError>) {
        let mut next = Some(first);
        while let Some(ended) = next {
            match ended {
                Ok(done) => self.on_done(done),
                Err(error) if error.is_cancelled() => {}
                Err(error) => std::panic::resume_unwind(error.into_panic()),
            }
            next = self.jobs.try_join_next();
        }
    }

    fn on_done(&mut self, done: Done) {
        match done {
            Done::Read(targets) => {
                self.lanes.on_read(&targets);
                let gone = targets.iter().filter(|(_, target)| target.is_none());
                gone.for_each(|(spawn, _)| self.watches.read(spawn.parent, spawn.position));
            }
            Done::Round(lane, result) => self.on_round(lane, result),
            Done::Load(load, Ok(loaded)) => self.watches.on_loaded(load, loaded),
            Done::Load(load, Err(_)) => self.watches.on_load_failed(load),
            Done::Call { partition, id, result } => self.on_call(partition, id, result),
            Done::Append { parent, is_stored } => self.watches.on_appended(parent, is_stored),
            Done::Cancellation => self.is_cancelling = false,
            Done::Shared { parent, children, copies } => self.on_copies(parent, children, copies),
            Done::QueueLoaded => {}
        }
    }

    fn on_round(&mut self, lane: LaneId, result: Result<Vec<Spawn>, Fault>) {
        let was_failing = self.lanes.is_failing(&lane);
        let confirmed = result.as_deref().unwrap_or_default();
        self.lanes.on_round(&lane, confirmed);
        confirmed.iter().for_each(|spawn| self.watches.read(spawn.parent, spawn.position));
        if let Err(fault) = result {
            let reason = format!("its children cannot be published yet: {}", fault.message);
            let tasks = tasks_of(self.lanes.parents_in(&lane));
            let work = Obstructed::Publish { producer: lane.producer, target: lane.target };
            self.set_obstacle(work, Obstacle { reason, tasks });
        } else if was_failing {
            self.drop_past_obstacles();
        }
    }

    fn on_call(&mut self, partition: TopicName, id: u64, result: Result<Found, Fault>) {
        self.calls.remove(&id);
        match result {
            Ok(Found { findings, memory }) => {
                let was_failing = self.watches.is_failing(&partition);
                self.watches.on_found(&partition, id, findings, memory);
                if was_failing {
                    self.drop_past_obstacles();
                }
            }
            Err(fault) => {
                self.watches.on_call_failed(&partition, id);
                let reason = format!("its children cannot be reached: {}", fault.message);
                let tasks = tasks_of(self.watches.parents_on(&partition));
                self.set_obstacle(Obstructed::Watch { partition }, Obstacle { reason, tasks });
            }
        }
    }

    fn set_obstacle(&self, work: Obstructed, obstacle: Obstacle) {
        self.family.deps.topics.spawn_board().set_obstacle(self.family.id, work, obstacle);
    }

    fn drop_past_obstacles(&self) {
        self.family.deps.topics.spawn_board().retain_obstacles(self.family.id, |work| match work {
            Obstructed::Publish { producer, target } => {
                self.lanes.is_failing(&LaneId { producer: *producer, target: target.clone() })
            }
            Obstructed::Watch { partition } => self.watches.is_failing(partition),
            Obstructed::DeadChildren => self.has_dead_children,
        });
    }

    fn abandon_ended_parents(&mut self) {
        let mut unfinished = 0;
        while unfinished < PARENTS_PER_SWEEP {
            self.swept_to = self.watches.parent_after(self.swept_to);
            let Some(parent) = self.swept_to else { return };
            match self.family.find(parent.subscription, |logs| logs.get(parent.task)?.steps) {
                Some(_) => unfinished += 1,
                None => self.watches.abandon(parent),
            }
        }
    }

    fn sweep(&mut self) {
        self.abandon_ended_parents();
        if !self.is_cancelling {
            self.start_cancellations();
        }
        let tasks = tasks_of(self.watches.check_dead_children(Clock::wall()).into_iter());
        self.has_dead_children = !tasks.is_empty();
        if self.has_dead_children {
            let reason = "a child is dead; retry it too, or its failure will count again".into();
            self.set_obstacle(Obstructed::DeadChildren, Obstacle { reason, tasks });
        }
        self.drop_past_obstacles();
        // If the broker still cannot watch all parents' children, switch to other parents. The
        // watched children may themselves be parents, which cannot finish until their own children
        // are watched.
        self.crowded_sweeps += 1;
        if self.crowded_sweeps > SWEEPS_OF_WAITING && self.watches.has_unread() {
            self.watches.rotate();
        }
        let is_idle = self.lanes.is_idle() && self.watches.is_idle() && self.jobs.is_empty();
        self.idle_sweeps = if is_idle { self.idle_sweeps + 1 } else { 0 };
    }
}
