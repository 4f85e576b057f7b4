//! Drives `danube_protocol::takeover`, and republishes what a failover left on this broker's disk.

use super::{Broker, CALL_TIMEOUT_MS};
use crate::cluster::Bug;
use crate::cluster::disk::{Frame, MessageId, end_of, has_message, messages};
use crate::cluster::ledger;
use crate::cluster::remote::RemoteLog;
use danube_catalog::Catalog;
use danube_catalog::change::{ForgetTails, TakeOver};
use danube_core::intent::Persistence;
use danube_core::{Fault, Offset, TopicId};
use danube_protocol::admission::UploadPhase;
use danube_protocol::suffix::{Disposition, decide};
use danube_protocol::takeover::{Assignment, Effect, Event, FailoverTopic, RestoredLog, Takeover};
use std::rc::Rc;

const RETRY_DELAY_MS: u64 = 1_000;
pub(super) const JOURNAL_FILE_BYTES: u64 = 64 << 20;

impl Broker {
    pub(super) async fn take_over_topics(self: Rc<Self>) {
        loop {
            self.world.sleep(self.world.below(400)).await;
            for assignment in Assignment::pending(&self.view(), self.node) {
                if let Err(fault) = self.take_over(&assignment).await {
                    let name = self.name();
                    let owner = assignment.owner;
                    self.world
                        .note("failover refused", format_args!("{name} from {owner}: {fault}"));
                    self.world.sleep(RETRY_DELAY_MS).await;
                }
            }
        }
    }

    async fn take_over(self: &Rc<Self>, assignment: &Assignment) -> Result<(), Fault> {
        let is_uploading = matches!(self.phase(), UploadPhase::Uploading { .. });
        let (mut takeover, first) = Takeover::start(
            assignment,
            self.incarnation(),
            JOURNAL_FILE_BYTES,
            is_uploading,
            &self.view(),
        )?;
        let mut running = vec![first];
        let mut frames = Vec::new();
        while !running.is_empty() {
            // Concurrent effects complete in any order.
            let effect = running.swap_remove(self.world.below(running.len() as u64) as usize);
            let event = match effect {
                Effect::Restore { .. } => {
                    self.ambush_restore(assignment.owner).await;
                    Event::Restored(self.restore(assignment, &mut frames).await)
                }
                Effect::Seal | Effect::Adopt(_) => {
                    unreachable!("the simulated log has no segments")
                }
                Effect::Copy(groups) => {
                    let mut copied = Vec::new();
                    for group in groups {
                        copied.push((group, self.copy(&assignment.groups[group], &frames).await));
                    }
                    Event::Copied(copied)
                }
                Effect::Upload => {
                    let is_uploaded = self.world.has(Bug::ClaimsBeforeUpload)
                        || self.wait_for_upload(CALL_TIMEOUT_MS, || false).await;
                    Event::Uploaded(
                        is_uploaded.then_some(()).ok_or_else(|| Fault::retry("not uploaded")),
                    )
                }
                Effect::Claim { change, is_retry } => {
                    self.world.sleep(u64::from(is_retry) * RETRY_DELAY_MS).await;
                    self.ambush_claim(assignment.owner).await;
                    Event::Claimed(self.claim(change).await)
                }
            };
            running.extend(takeover.on(event, &self.view()));
        }
        takeover.finish()
    }

    async fn restore(
        &self,
        assignment: &Assignment,
        frames: &mut Vec<Frame>,
    ) -> Result<RestoredLog, Fault> {
        let failed = |_| Fault::retry("cannot read remote storage");
        let store = self.store.open();
        if !self.world.has(Bug::SkipsFence) {
            store.fence_log(assignment.owner).await.map_err(failed)?;
        }
        let restored = store.read(assignment.owner, RemoteLog::restore).await.map_err(failed)?;
        let catalog = restored.catalog.as_ref().map(|stored| Catalog::clone(&stored.catalog));
        let is_damaged = restored.is_damaged && !self.world.has(Bug::IgnoresDamage);
        let view = self.view();
        let committed = self.world.clusters.borrow()[self.cluster].catalog();
        for FailoverTopic { topic, failover } in assignment.topics() {
            let stored = catalog.as_ref().and_then(|catalog| catalog.topic_by_id(topic.id));
            let is_reassigned = stored.is_some_and(|(_, later)| later.epoch > topic.epoch);
            // The store may have lost more since the operator's consent.
            let went_back = (restored.frames.len() as u64)
                < view
                    .uploaded_end_of(assignment.owner)
                    .max(committed.uploaded_end_of(assignment.owner));
            if failover.accepts_loss && (restored.is_damaged || is_reassigned || went_back) {
                ledger::excuse(&self.world, |id, message| {
                    view.topic(&message.topic).is_some_and(|of| of.id == topic.id)
                        && !has_message(&restored.frames, topic.id, id)
                });
            }
        }
        *frames = restored.frames;
        let mut end = frames.len() as u64;
        if self.world.has(Bug::IgnoresUploadedEnd) {
            end = end.max(view.uploaded_end_of(assignment.owner));
        }
        Ok(RestoredLog {
            damage: is_damaged.then(|| "an object is missing".into()),
            end,
            catalog,
            ..RestoredLog::default()
        })
    }

    async fn copy(&self, group: &[FailoverTopic], frames: &[Frame]) -> Result<Vec<Offset>, Fault> {
        self.ambush_group(group[0].topic.id, group[0].topic.owner);
        let mut ends = Vec::new();
        for FailoverTopic { topic, .. } in group {
            let empty_log = |epoch| self.empty_log(topic.id, epoch);
            let log = self.incoming.borrow_mut().begin_failover(topic, &self.view(), empty_log)?;
            self.world.latency().await;
            self.wait_for_disk().await;
            let copied = messages(frames, topic.id);
            self.append(log, &copied).ok_or_else(|| Fault::retry("the log was deleted"))?;
            ends.push(end_of(&copied));
        }
        Ok(ends)
    }

    async fn claim(self: &Rc<Self>, mut change: TakeOver) -> Result<(), Fault> {
        let view = self.view();
        for copied in change.topics.iter_mut().filter(|_| self.world.has(Bug::ClaimsAnyAttempt)) {
            let pending = view.topic_by_id(copied.topic).and_then(|(_, topic)| topic.failover);
            copied.attempt = pending.map_or(copied.attempt, |failover| failover.attempt);
        }
        if self.world.has(Bug::TrustsOwnView) {
            change.log_end = Some(u64::MAX);
        }
        self.record_import().await?;
        self.commit(change).await?;
        self.world.note("failed over", format_args!("to {}", self.name()));
        Ok(())
    }

    pub(super) async fn recover_suffixes(self: Rc<Self>) {
        loop {
            self.world.sleep(self.world.below(RETRY_DELAY_MS)).await;
            let view = self.view();
            for (id, _) in view.broker(self.node).iter().flat_map(|me| &me.unreplicated_suffixes) {
                self.fence_topics();
                let _ = self.recover(*id).await;
            }
        }
    }

    /// Returns the topic's unreplicated messages that must be republished after a failover, and
    /// sets the others aside for the operator.
    fn dispose(&self, id: TopicId) -> Vec<MessageId> {
        // Republish nothing once the catalog has dropped its record of the unreplicated messages.
        // The upload position alone does not show whether they were acknowledged.
        let Some(suffix) = self.view().unreplicated_suffix(self.node, id) else {
            return Vec::new();
        };
        let world = &self.world;
        let from = |from: Offset| -> Vec<MessageId> {
            let held = self.messages(id).into_iter();
            held.filter(|(offset, _)| *offset >= from).map(|(_, message)| message).collect()
        };
        let confirmed_end = self.machine.disk.borrow().confirmed_end;
        match decide(suffix, confirmed_end) {
            Disposition::Republish(_) if world.has(Bug::DropsSuffix) => Vec::new(),
            Disposition::Republish(first) => from(first),
            _ if world.has(Bug::DropsTierSuffix) => Vec::new(),
            Disposition::RepublishLost { from: first, log_end } => {
                world.note("lost writes reported", format_args!("{} from {log_end}", self.name()));
                if !world.has_destroyed_data.get() {
                    let detail = format!("{} takes its suffix for acknowledged", self.name());
                    world.fail("a failover duplicates no tier message", detail);
                }
                from(first)
            }
            Disposition::SetAside(first) => {
                from(first).into_iter().for_each(|message| self.set_aside(message));
                Vec::new()
            }
            Disposition::Unknown => Vec::new(),
        }
    }

    /// Saves a message for the operator instead of republishing it. The simulation tolerates the
    /// missing message only if it was lost in a rollback of a remote log.
    pub(super) fn set_aside(&self, message: MessageId) {
        self.world.note("set aside", format_args!("message {message} by {}", self.name()));
        ledger::excuse(&self.world, |id, found| id == message && found.is_rolled_back);
    }

    async fn recover(self: &Rc<Self>, id: TopicId) -> Result<(), Fault> {
        self.stop_topic(id).await;
        for message in self.dispose(id) {
            let owner = self.view().topic_by_id(id).map_or(self.node, |(_, topic)| topic.owner);
            self.call(owner, move |owner| owner.republish(id, message)).await?;
            self.world.note("republished", format_args!("message {message} by {}", self.name()));
        }
        self.commit(ForgetTails { topics: vec![id] }).await?;
        self.clone().forget_if_foreign(id).await;
        Ok(())
    }

    async fn republish(self: Rc<Self>, id: TopicId, message: MessageId) -> Result<(), Fault> {
        let view = self.view();
        let refused = || Fault::retry("the topic does not accept writes");
        let (_, topic) =
            view.topic_by_id(id).filter(|(_, topic)| self.accepts(topic)).ok_or_else(refused)?;
        self.publish(topic, message).await.ok_or_else(refused)?;
        if topic.persistence() == Persistence::WalShipped
            && !self.wait_for_upload(CALL_TIMEOUT_MS, || false).await
        {
            return Err(Fault::retry("not uploaded"));
        }
        Ok(())
    }
}
