//! Applies catalog changes to a simulated broker's topics, and drives `danube_protocol::outgoing`
//! and `danube_protocol::incoming`.

use super::{Broker, CALL_TIMEOUT_MS};
use crate::cluster::Bug;
use crate::cluster::disk::{MessageId, end_of};
use danube_catalog::change::ReleaseTopic;
use danube_core::{Fault, Offset, TopicId};
use danube_protocol::incoming::Attempt;
use danube_protocol::outgoing::{Backoff, Effect, Event, OutgoingMove, RETRY_BACKOFF_MIN};
use std::rc::Rc;

/// The size that each message counts for, so that a move takes several parts.
const MESSAGE_BYTES: usize = 100 << 10;

enum Part {
    First,
    Messages(Vec<(Offset, MessageId)>),
    Last,
}

impl Broker {
    /// Follows the catalog, with a delay.
    pub(super) async fn reconcile(self: Rc<Self>) {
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
                    let begins = |state: &mut super::TopicState| {
                        !std::mem::replace(&mut state.is_being_sent, true)
                    };
                    if topic.moving_to.is_some() && self.topic(topic.id, begins) {
                        self.spawn(self.clone().keep_sending(topic.id));
                    }
                }
                seen = Some(view);
            }
            self.world
                .sleep(self.world.below(if self.world.is_flaky() { 1_500 } else { 300 }))
                .await;
            if self.reaches_leader() {
                self.apply_committed();
            }
        }
    }

    pub(super) async fn forget_if_foreign(self: Rc<Self>, id: TopicId) {
        self.stop_topic(id).await;
        if self.incoming.borrow_mut().discard_if_foreign(id, &self.view()) {
            self.delete_topic(id);
        }
    }

    async fn keep_sending(self: Rc<Self>, id: TopicId) {
        let mut backoff = Backoff::default();
        loop {
            let count = self.move_attempts.replace(self.move_attempts.get() + 1);
            let attempt =
                OutgoingMove::scheduled(&self.view(), self.node, id, self.incarnation(), count);
            let Some(mut attempt) = attempt else { break };
            if self.run_attempt(&mut attempt).await.is_err() {
                let delay = backoff.after(&attempt).as_millis() as u64;
                self.world
                    .wait_for(delay, || (!attempt.is_pending(&self.view())).then_some(()))
                    .await;
            }
        }
        self.topic(id, |state| state.is_being_sent = false);
    }

    async fn run_attempt(self: &Rc<Self>, attempt: &mut OutgoingMove) -> Result<(), Fault> {
        let world = &self.world;
        let id = attempt.topic.id;
        let mut effect = attempt.start(self.upload.is_log_current.get(), &self.view());
        loop {
            let event = match effect {
                Effect::Begin => {
                    self.send_part(attempt, Part::First).await.map(|next| Event::Begun { next })
                }
                Effect::SendMessages { from, bytes } => {
                    let mut part = self.messages(id);
                    part.retain(|(offset, _)| *offset >= from);
                    part.truncate(bytes / MESSAGE_BYTES);
                    let sent = Event::MessagesSent {
                        next: end_of(&part),
                        bytes: part.len() * MESSAGE_BYTES,
                    };
                    self.send_part(attempt, Part::Messages(part)).await.map(|_| sent)
                }
                Effect::StopTopic => {
                    self.topic(id, |state| state.is_suspended = !world.has(Bug::MovesWhileServing));
                    self.stop_topic(id).await;
                    Ok(Event::TopicStopped)
                }
                Effect::SendState => {
                    self.send_part(attempt, Part::Last).await.map(|_| Event::StateSent)
                }
                Effect::Release { retried: Some(fault), .. } if world.has(Bug::GivesUpRelease) => {
                    Err(fault)
                }
                Effect::Release { change, retried } => {
                    if retried.is_some() {
                        world.sleep(RETRY_BACKOFF_MIN.as_millis() as u64).await;
                    }
                    let handover = change.handover.filter(|_| !world.has(Bug::ReleasesAnyMove));
                    let change = ReleaseTopic { handover, ..change };
                    let released = if self.ambush_release(change) {
                        Err(Fault::retry("the request timed out"))
                    } else {
                        self.commit(change).await
                    };
                    if released.is_ok() {
                        world.note("moved", format_args!("{} to {}", attempt.name, attempt.to));
                    }
                    Ok(Event::Released(released.map(drop)))
                }
                Effect::Cancel(change) => self.commit(change).await.map(|_| Event::Cancelled),
                Effect::Finish(result) => {
                    self.topic(id, |state| state.is_suspended = false);
                    return result;
                }
            };
            let held = self.messages(id);
            let log = held.first().map_or(Offset(0), |(offset, _)| *offset)..end_of(&held);
            effect = attempt.on(event.unwrap_or_else(Event::Failed), log, &self.view());
        }
    }

    async fn send_part(&self, sending: &OutgoingMove, part: Part) -> Result<Offset, Fault> {
        let attempt = Attempt {
            topic: sending.topic.id,
            epoch: sending.next_epoch(),
            number: sending.attempt,
        };
        self.call(sending.to, move |target| target.receive_part(attempt, part)).await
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
            Ok(end_of(&self.messages(id)))
        } else {
            Err(Fault::retry("the part was not stored"))
        }
    }
}
