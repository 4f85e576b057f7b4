//! Applies catalog changes to a simulated broker's topics, and drives `danube_protocol::outgoing`
//! and `danube_protocol::incoming`.

use super::failover::JOURNAL_FILE_BYTES;
use super::{Broker, CALL_TIMEOUT_MS};
use crate::cluster::Bug;
use crate::cluster::disk::{MessageId, end_of};
use danube_catalog::change::{Change, ReleaseTopic, ReleaseTopics};
use danube_core::{Fault, Offset, Tick, TopicId};
use danube_protocol::batch::LogSize;
use danube_protocol::drain;
use danube_protocol::incoming::Attempt;
use danube_protocol::outgoing::{
    Effect, Event, Job, MoveQueue, MovingTopic, OutgoingMove, RETRY_BACKOFF_MIN, TopicResult,
};
use std::cell::RefCell;
use std::rc::Rc;

/// The size that each message counts for, so that a move takes several parts.
const MESSAGE_BYTES: usize = 100 << 10;
const REUNION_INTERVAL_MS: u64 = 1_000;

enum Part {
    First,
    Messages(Vec<(Offset, MessageId)>),
    Last,
}

impl Broker {
    /// Follows the catalog, with a delay.
    pub(super) async fn reconcile(self: Rc<Self>) {
        let moves = MoveQueue::new(self.node, self.incarnation(), JOURNAL_FILE_BYTES);
        let moves = Rc::new(RefCell::new(moves));
        let mut seen = None;
        loop {
            let view = self.view();
            if seen.as_ref().is_none_or(|seen| !view.is_unchanged_since(Rc::as_ref(seen))) {
                for (_, topic) in view.topics() {
                    if topic.owner != self.node {
                        self.spawn(self.clone().forget_if_foreign(topic.id));
                        continue;
                    }
                    self.incoming.borrow_mut().finish(topic.id);
                    if topic.moving_to.is_some() {
                        moves.borrow_mut().schedule(topic.id);
                    }
                }
                seen = Some(view);
            }
            self.start_moves(&moves);
            self.world
                .sleep(self.world.below(if self.world.is_flaky() { 1_500 } else { 300 }))
                .await;
            if self.reaches_leader() {
                self.apply_committed();
            }
        }
    }

    /// Reunites placement groups that are split across brokers, by moving their topics to the
    /// broker of their task queue.
    pub(super) async fn reunite_groups(self: Rc<Self>) {
        loop {
            self.world.sleep(REUNION_INTERVAL_MS).await;
            let view = self.view();
            for change in drain::changes(&view, &view.plan_reunion(self.node)) {
                self.world.note("reunion", format_args!("from {}", self.name()));
                let _ = self.commit(change).await;
            }
        }
    }

    pub(super) async fn forget_if_foreign(self: Rc<Self>, id: TopicId) {
        self.stop_topic(id).await;
        if self.incoming.borrow_mut().discard_if_foreign(id, &self.view()) {
            self.delete_topic(id);
        }
    }

    fn start_moves(self: &Rc<Self>, moves: &Rc<RefCell<MoveQueue>>) {
        // Report random sizes to cover both cases: a large placement group moves by itself, and
        // small ones share a batch.
        let measure = |_: &MovingTopic| LogSize {
            state: if self.world.one_in(4) { 1 << 20 } else { 0 },
            ..LogSize::default()
        };
        let jobs = moves.borrow_mut().next_jobs(Tick(self.world.now()), &self.view(), measure);
        for job in jobs {
            let Job::Move(mut attempt) = job else { unreachable!("the log has no segments") };
            let broker = self.clone();
            let moves = moves.clone();
            self.spawn(async move {
                broker.run_attempt(&mut attempt).await;
                let now = Tick(broker.world.now());
                moves.borrow_mut().finish(Job::Move(attempt), now, |_| LogSize::default());
                broker.start_moves(&moves);
            });
        }
    }

    async fn run_attempt(self: &Rc<Self>, attempt: &mut OutgoingMove) {
        let world = &self.world;
        let mut suspended = Vec::new();
        let mut effect =
            attempt.start(self.upload.is_log_current.get(), self.phase(), &self.view());
        loop {
            let event = match effect {
                Effect::Begin => {
                    let parts = attempt.logs().map(|topic| (*topic, Part::First)).collect();
                    self.send_parts(attempt, parts).await.map(Event::Begun)
                }
                Effect::SendMessages { from, bytes } => {
                    self.send_messages(attempt, from, bytes).await
                }
                Effect::StopTopics { waits_for_all } => {
                    suspended.extend(attempt.logs().map(|topic| topic.id));
                    Ok(self.stop_groups(attempt, waits_for_all).await)
                }
                Effect::SendState => {
                    let parts = attempt.logs().map(|topic| (*topic, Part::Last)).collect();
                    self.send_parts(attempt, parts).await.map(Event::StateSent)
                }
                Effect::Release { retried: Some(fault), .. } if world.has(Bug::GivesUpRelease) => {
                    Err(fault)
                }
                Effect::Release { release, retried } => {
                    if retried.is_some() {
                        world.sleep(RETRY_BACKOFF_MIN.as_millis() as u64).await;
                    }
                    Ok(Event::Released(self.release(attempt, release).await))
                }
                Effect::Cancel(change) => self.commit(*change).await.map(|_| Event::Cancelled),
                Effect::Finish => break,
            };
            let bounds = |id| {
                let held = self.messages(id);
                held.first().map_or(Offset(0), |(offset, _)| *offset)..end_of(&held)
            };
            effect = attempt.on(event.unwrap_or_else(Event::Failed), bounds, &self.view());
        }
        for id in suspended {
            self.topic(id, |state| state.is_suspended = false);
        }
    }

    async fn send_messages(
        &self,
        attempt: &OutgoingMove,
        from: Vec<(MovingTopic, Offset)>,
        bytes: usize,
    ) -> Result<Event, Fault> {
        let mut parts = Vec::new();
        let mut sent = 0;
        for (topic, from) in from {
            let mut part = self.messages(topic.id);
            part.retain(|(offset, _)| *offset >= from);
            part.truncate((bytes - sent) / MESSAGE_BYTES);
            sent += part.len() * MESSAGE_BYTES;
            if !part.is_empty() {
                parts.push((topic, Part::Messages(part)));
            }
        }
        Ok(Event::MessagesSent { results: self.send_parts(attempt, parts).await?, bytes: sent })
    }

    async fn stop_groups(&self, attempt: &OutgoingMove, waits_for_all: bool) -> Event {
        let mut slow = Vec::new();
        for group in attempt.moving() {
            self.ambush_group(group.id(), self.node);
            let count = if self.world.has(Bug::StopsOnlyQueue) { 1 } else { group.members.len() };
            for topic in group.logs().take(count) {
                let is_suspended = !self.world.has(Bug::MovesWhileServing);
                self.topic(topic.id, |state| state.is_suspended = is_suspended);
                let is_busy = self.topic(topic.id, |state| state.writes_pending > 0);
                if is_busy && !waits_for_all && self.world.one_in(2) {
                    slow.push(group.id());
                    break;
                }
                self.stop_topic(topic.id).await;
            }
        }
        Event::TopicsStopped { slow }
    }

    async fn release(
        self: &Rc<Self>,
        attempt: &OutgoingMove,
        release: ReleaseTopics,
    ) -> Result<(), Fault> {
        let view = self.view();
        let group = attempt.moving().find(|group| group.is_pending(&view));
        let Some(group) = group else { return Ok(()) };
        let mut release = Change::from(release);
        let is_alone = group.members.len() == 1;
        if self.world.has(if is_alone { Bug::ReleasesAnyMove } else { Bug::ReleasesOnlyQueue }) {
            let MovingTopic { id, epoch, .. } = group.members[0];
            let to = Some(attempt.to);
            release = ReleaseTopic { topic: id, epoch, to, move_id: None }.into();
        }
        if self.ambush_release(group, release.clone()) {
            return Err(Fault::retry("the request timed out"));
        }
        self.commit(release).await?;
        for topic in attempt.logs() {
            self.world.note("moved", format_args!("#{} to {}", topic.id, attempt.to));
        }
        Ok(())
    }

    async fn send_parts(
        &self,
        sending: &OutgoingMove,
        parts: Vec<(MovingTopic, Part)>,
    ) -> Result<Vec<TopicResult>, Fault> {
        let number = sending.attempt;
        let receive = move |target: Rc<Broker>| async move {
            let mut results = Vec::new();
            for (topic, part) in parts {
                let attempt = Attempt { topic: topic.id, epoch: topic.next_epoch(), number };
                results.push((topic.id, target.clone().receive_part(attempt, part).await));
            }
            Ok(results)
        };
        self.call(sending.to, receive).await
    }

    async fn receive_part(self: Rc<Self>, attempt: Attempt, part: Part) -> Result<Offset, Fault> {
        let id = attempt.topic;
        let (messages, is_last) = match part {
            Part::First => {
                self.catch_up().await?;
                let empty_log = |epoch| self.empty_log(id, epoch);
                self.incoming.borrow_mut().begin_move(attempt, &self.view(), empty_log)?;
                return Ok(end_of(&self.messages(id)));
            }
            Part::Messages(messages) => (messages, false),
            Part::Last => (Vec::new(), true),
        };
        let write = self.incoming.borrow_mut().begin_write(attempt, &self.view())?;
        self.world.latency().await;
        self.wait_for_disk().await;
        let is_written = self.append(write.log, &messages).is_some();
        self.incoming.borrow_mut().end_write(attempt, is_written && !is_last);
        let waits = write.waits_for_upload && !self.world.has(Bug::ConfirmsPartsBeforeUpload);
        if is_written && (!waits || self.wait_for_upload(CALL_TIMEOUT_MS, || false).await) {
            if is_last {
                self.record_import().await?;
            }
            Ok(end_of(&self.messages(id)))
        } else {
            Err(Fault::retry("the part was not stored"))
        }
    }
}
