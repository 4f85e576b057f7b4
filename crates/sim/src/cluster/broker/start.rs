//! Starts a simulated broker: drives `danube_protocol::startup`, then starts the background tasks.

use super::Broker;
use super::storage::StoreError;
use crate::cluster::Bug;
use crate::cluster::disk::{Disk, Frame, Ownership, has_message, messages};
use crate::cluster::remote::RemoteLog;
use crate::cluster::world::{Machine, World};
use danube_catalog::change::{AcceptLog, OpenLog, Outcome, StartIncarnation};
use danube_core::Incarnation;
use danube_protocol::startup::{
    Effect, Event, Evidence, Refusal, RemoteEnd, Startup, has_local_writes, holds_messages,
};
use std::rc::Rc;

/// How long a service manager waits before it restarts a broker that did not start.
const RESTART_DELAY_MS: u64 = 2_000;

/// Starts the machine's broker whenever none runs and the machine is up.
pub(in crate::cluster) async fn supervise(world: Rc<World>, machine: Rc<Machine>) {
    while machine.down_until.get() < u64::MAX {
        if machine.lifeline.borrow().is_none() && machine.down_until.get() <= world.now() {
            let broker = Rc::new(Broker::new(&world, &machine));
            if !broker.has_address() {
                return;
            }
            machine.lifeline.replace(Some(broker.lifeline.clone()));
            let members = &mut world.clusters.borrow_mut()[broker.cluster].members;
            members.entry(broker.node).or_default().broker = Some(broker.clone());
            broker.spawn(broker.clone().run());
        }
        world.sleep(100 + world.below(400)).await;
    }
}

impl Broker {
    async fn run(self: Rc<Self>) {
        while self.catch_up().await.is_err() {}
        if self.start().await.is_none() {
            let restart_at = self.world.now() + RESTART_DELAY_MS;
            self.machine.down_until.set(self.machine.down_until.get().max(restart_at));
            return self.machine.kill();
        }
        self.world.note("started", format_args!("{} with {} frames", self.name(), self.log_end()));
        self.machine.refusal.set(None);
        self.spawn(self.clone().run_upload());
        self.spawn(self.clone().detect_failures());
        self.spawn(self.clone().evacuate());
        self.spawn(self.clone().reunite_groups());
        self.spawn(self.clone().record_log_end(self.log_end() as u64));
        self.spawn(self.clone().record_confirmed_end());
        self.spawn(self.clone().take_over_topics());
        self.spawn(self.clone().recover_suffixes());
        self.reconcile().await;
    }

    async fn start(self: &Rc<Self>) -> Option<()> {
        let incarnation = self.open_log().await?;
        self.register().await.ok()?;
        {
            let mut disk = self.machine.disk.borrow_mut();
            disk.started = Some(incarnation);
            disk.accepts_loss = false;
        }
        self.commit(OpenLog { incarnation, log_id: None }).await.ok()?;
        self.incarnation.set(Some(incarnation));
        Some(())
    }

    async fn gather_evidence(&self) -> Evidence {
        let view = self.view();
        let disk = self.machine.disk.borrow().clone();
        let recorded_start = view.log_opened_by(self.node);
        let allowed = recorded_start..=view.incarnation();
        let is_allowed =
            disk.started.map_or(recorded_start.0 == 0, |start| allowed.contains(&start));
        let uses_record =
            !self.world.has(Bug::IgnoresRecordedEnd) && !self.world.has(Bug::TrustsDisk);
        let remote = if recorded_start.0 > 0 { self.survey().await } else { Ok(None) };
        Evidence {
            local_start: disk.started,
            accepts_loss: disk.accepts_loss,
            matches_catalog: disk.accepts_loss || is_allowed,
            recorded_start,
            is_superseded: false,
            recorded_end: if uses_record { view.known_end_of(self.node) } else { 0 },
            has_local_writes: uses_record
                && has_local_writes(&view, self.node)
                && !self.world.has(Bug::IgnoresLastWriter),
            holds_messages: holds_messages(&view, self.node),
            remote: remote.unwrap_or_default(),
            is_remote_unreadable: remote.is_err(),
            is_repaired: disk.is_repaired && !self.world.has(Bug::TrustsRepair),
            is_replicated: self.world.has_replicas,
        }
    }

    async fn survey(&self) -> Result<Option<RemoteEnd>, StoreError> {
        self.admit(false).await.or(Err(StoreError))?;
        let read = |log: &RemoteLog| (log.objects.is_empty(), log.end());
        let (is_empty, end) = self.store.read(self.node, read).await?;
        let owned = self.machine.disk.borrow().ownership.clone();
        if is_empty && !owned.claims.is_empty() && !owned.is_unconfirmed {
            return Err(StoreError);
        }
        Ok(end.filter(|end| {
            let is_given_up = owned.replaces_before > Some(end.last_start);
            (!is_given_up || self.machine.disk.borrow().is_repaired)
                && !self.world.has(Bug::TrustsDisk)
        }))
    }

    async fn open_log(self: &Rc<Self>) -> Option<Incarnation> {
        let evidence = self.gather_evidence().await;
        self.accepts_loss.set(evidence.accepts_loss);
        let (mut startup, mut effect) = Startup::start(evidence);
        let mut opened = None;
        loop {
            let event = match effect {
                Effect::Replace { min_end } => {
                    self.replace_log(evidence, min_end).await.unwrap_or(Event::ReplaceInterrupted)
                }
                Effect::Open { accept } => {
                    if let Some(last_start) = accept {
                        let is_empty = last_start.0 == 0;
                        let is_complete = evidence.owes_recorded_end();
                        self.commit(AcceptLog { last_start, is_empty, is_complete }).await.ok()?;
                    }
                    let started = self.commit(StartIncarnation {}).await;
                    let Ok(Outcome::IncarnationStarted { incarnation }) = started else {
                        return None;
                    };
                    opened = Some(incarnation);
                    let mut disk = self.machine.disk.borrow_mut();
                    disk.written_by = opened;
                    disk.unsynced = 0;
                    let end = disk.frames.len() as u64;
                    let skips_wait =
                        self.world.has(Bug::StartsWithoutReplicas) && evidence.is_remote_unreadable;
                    let may_lack_tail = disk.may_lack_tail && !skips_wait;
                    let ownership = &mut disk.ownership;
                    if evidence.recorded_start.0 > 0 && !self.world.has(Bug::TrustsDisk) {
                        ownership.overrides_claims = true;
                        ownership.resumed_at.get_or_insert(end);
                    }
                    let resumed_at = ownership.resumed_at.unwrap_or(end);
                    Event::Opened { end, resumed_at, may_lack_tail }
                }
                Effect::FetchTail { end } => {
                    self.fetch_tail(end).await.unwrap_or(Event::TailInterrupted)
                }
                Effect::Finish { overrides_remote } => {
                    if overrides_remote {
                        let end = self.log_end() as u64;
                        let after_remote =
                            evidence.remote.map(|remote| Incarnation(remote.last_start.0 + 1));
                        let ownership = &mut self.machine.disk.borrow_mut().ownership;
                        ownership.resumed_at = Some(end);
                        ownership.replaces_before = opened.max(after_remote);
                        ownership.overrides_claims |= evidence.accepts_loss;
                    }
                    let mut disk = self.machine.disk.borrow_mut();
                    disk.is_repaired = false;
                    disk.may_lack_tail = false;
                    return opened;
                }
                Effect::Refuse(refusal) => {
                    let name = self.name();
                    let waits = refusal == Refusal::TailUnchecked;
                    let event = if waits { "start waits" } else { "start refused" };
                    self.world.note(event, format_args!("{name} {refusal:?} {evidence:?}"));
                    self.machine.refusal.set(Some(refusal));
                    return None;
                }
            };
            effect = startup.on(event);
        }
    }

    /// Appends the frames that the replicas stored during a sync that never completed.
    async fn fetch_tail(&self, end: u64) -> Result<Event, StoreError> {
        self.store.fence_log(self.node).await?;
        let Some(tail) = self.store.read(self.node, |log| log.unsynced_frames(end)).await? else {
            return Ok(Event::NoTail { end });
        };
        self.world.note("tail fetched", format_args!("{} from {end}: {tail:?}", self.name()));
        let mut disk = self.machine.disk.borrow_mut();
        disk.ownership.resumed_at = None;
        disk.frames.extend(tail);
        Ok(Event::TailAppended)
    }

    /// Replaces the local log with the one in remote storage, and the local frames that continue
    /// it.
    async fn replace_log(&self, evidence: Evidence, min_end: u64) -> Result<Event, StoreError> {
        let Some(generation) = self.store.fence_log(self.node).await? else {
            return Ok(Event::ReplaceFailed);
        };
        let read = |log: &RemoteLog| {
            Some((log.restore(), log.objects.get(&(generation, 0))?.id, log.end()?))
        };
        let Some((restored, claim, end)) = self.store.read(self.node, read).await? else {
            return Ok(Event::ReplaceFailed);
        };
        let view = self.view();
        let mut disk = self.machine.disk.borrow_mut();
        let mut frames = restored.frames;
        let restored_end = frames.len();
        let is_complete = append_local_suffix(&mut frames, end.last_start, &disk);
        let last_writer =
            disk.written_by.filter(|_| frames.len() > restored_end).unwrap_or(end.last_start);
        if restored.is_damaged
            || (frames.len() as u64) < min_end
            || last_writer < evidence.min_last_start()
            || (evidence.is_repaired && !is_complete)
            || restored.catalog.is_none_or(|stored| stored.catalog.is_ahead_of(&view))
        {
            return Ok(Event::ReplaceFailed);
        }
        self.world.note("log replaced", format_args!("{} up to {}", self.name(), frames.len()));
        if !self.world.has_destroyed_data.get() {
            self.world.fail("an intact log is kept", format!("{} replaces its log", self.name()));
        }
        let last_start = end.last_start.max(evidence.recorded_start);
        if disk.accepts_loss {
            // Messages that exist only in the replaced log count as set aside, not lost, because a
            // real broker keeps that log and reports it to the operator.
            for (_, topic) in view.topics().filter(|(_, topic)| topic.owner == self.node) {
                for (_, message) in messages(&disk.frames, topic.id) {
                    if !has_message(&frames, topic.id, message) {
                        self.set_aside(message);
                    }
                }
            }
        }
        disk.frames = frames;
        disk.unsynced = 0;
        disk.written_by = disk.written_by.max(Some(end.last_start));
        disk.is_repaired = false;
        disk.confirmed_end = disk.confirmed_end.min(disk.frames.len() as u64);
        disk.ownership = Ownership { claims: vec![(generation, claim)], ..Ownership::default() };
        disk.started = Some(if disk.accepts_loss { last_start } else { Incarnation(0) });
        Ok(Event::Replaced { last_start })
    }
}

/// Extends a restored log with the frames on `disk` that follow it. `last_start` is the broker run
/// that last wrote the restored log. Returns whether the result has all frames of the disk.
fn append_local_suffix(frames: &mut Vec<Frame>, last_start: Incarnation, disk: &Disk) -> bool {
    let diverged_at = disk.ownership.resumed_at.map(|end| end as usize);
    let diverged_at = diverged_at.filter(|end| *end < frames.len());
    if diverged_at.is_none() && disk.written_by >= Some(last_start) {
        let suffix = disk.frames.iter().skip(frames.len());
        frames.extend(suffix.take_while(|frame| **frame != Frame::Removed));
    }
    disk.frames.len() <= diverged_at.unwrap_or(frames.len())
}
