//! The record of published messages, and the rules that excuse the loss of one.
//!
//! A message with `tier` persistence may be lost only with an operator's consent. Any other message
//! may also be lost with the only disk that has it, as may a `tier` message after an undetected
//! rollback of its remote log.

use super::consensus::current_catalog;
use super::disk::{Frame, MessageId, has_message};
use super::world::{SHARED_STORE, World};
use danube_catalog::Catalog;
use danube_core::intent::Persistence;
use danube_core::{Offset, TopicName};
use std::collections::BTreeMap;

#[derive(Debug, Clone)]
pub(super) struct Message {
    pub topic: TopicName,
    pub level: Persistence,
    /// When the message was acknowledged, and with which offset.
    pub acknowledged: Option<(u64, Offset)>,
    pub is_excused: bool,
    /// Whether a rollback of the remote log has lost the message. A broker may then quarantine its
    /// local copy for the operator to inspect.
    pub is_rolled_back: bool,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    pub messages: Vec<Message>,
    /// Whether a broker has begun its log in a directory that the others do not see. Status shows
    /// that, but no message is safe from then on.
    pub has_split_storage: bool,
}

impl Ledger {
    /// Returns the acknowledged messages that must not be lost.
    pub fn owed(&self) -> impl Iterator<Item = (MessageId, &Message)> {
        let all = self.messages.iter().enumerate();
        all.filter(|(_, message)| {
            message.acknowledged.is_some() && !message.is_excused && !self.has_split_storage
        })
    }

    /// Returns a message of `topic` with `tier` persistence that was acknowledged before `time`,
    /// but is missing from the log contents `held`.
    pub fn missing_tier_message(
        &self,
        topic: &TopicName,
        time: u64,
        held: &[(Offset, MessageId)],
    ) -> Option<MessageId> {
        let mut due = self.owed().filter(|(_, message)| {
            message.level == Persistence::Tier
                && message.acknowledged.is_some_and(|(at, _)| at < time)
                && message.topic == *topic
        });
        due.find(|(id, _)| !held.iter().any(|(_, found)| found == id)).map(|(id, _)| id)
    }

    /// Returns two messages that were acknowledged with the same offset.
    pub fn reused_offset(&self) -> Option<(MessageId, MessageId)> {
        let mut seen = BTreeMap::new();
        self.owed().find_map(|(id, message)| {
            let offset = message.acknowledged.map(|(_, offset)| offset);
            seen.insert((&message.topic, offset), id).map(|earlier| (earlier, id))
        })
    }
}

/// Excuses the selected messages, also those whose acknowledgement is still to come.
pub(super) fn excuse(world: &World, is_selected: impl Fn(MessageId, &Message) -> bool) {
    let mut ledger = world.ledger.borrow_mut();
    for (id, message) in ledger.messages.iter_mut().enumerate() {
        if !message.is_excused && is_selected(id, message) {
            world.note("excused", format_args!("message {id}"));
            message.is_excused = true;
        }
    }
}

/// Records that a remote log has lost `frames`. If the loss goes unnoticed by the catalog, the
/// messages in them are downgraded to `wal` persistence: they may be missing while their broker's
/// disk is unavailable.
pub(super) fn roll_back(world: &World, frames: &[Frame], is_noticed: bool) {
    let mut ledger = world.ledger.borrow_mut();
    for frame in frames {
        if let Frame::Message { id, .. } = frame {
            let message = &mut ledger.messages[*id];
            message.is_rolled_back = true;
            if !is_noticed {
                message.level = Persistence::Wal;
            }
        }
    }
}

/// Marks the messages in `frames` as acceptable losses if a rollback has removed them from the
/// remote log and they were not uploaded again. The broker's disk has lost them too, and the
/// catalog has no record of them, so no broker can detect the loss.
pub(super) fn excuse_rolled_back(world: &World, frames: &[Frame]) {
    let catalog = current_catalog(world);
    excuse(world, |id, message| {
        message.is_rolled_back
            && contains(frames, id)
            && !is_restorable(world, &catalog, id, message)
    });
}

pub(super) fn contains(frames: &[Frame], id: MessageId) -> bool {
    frames.iter().any(|frame| matches!(frame, Frame::Message { id: held, .. } if *held == id))
}

/// Excuses what the destruction of `frames` may lose.
pub(super) fn excuse_destroyed(world: &World, frames: &[Frame]) {
    let catalog = current_catalog(world);
    excuse(world, |id, message| contains(frames, id) && !is_off_disk(world, &catalog, id, message));
}

/// Returns whether the message is promised to survive the loss of its owner's disk.
pub(super) fn is_off_disk(
    world: &World,
    catalog: &Catalog,
    id: MessageId,
    message: &Message,
) -> bool {
    match message.level {
        Persistence::Tier => true,
        Persistence::WalShipped => is_restorable(world, catalog, id, message),
        _ => false,
    }
}

/// Returns whether a restore of its owner's log would bring the message back.
pub(super) fn is_restorable(
    world: &World,
    catalog: &Catalog,
    id: MessageId,
    message: &Message,
) -> bool {
    let stores = world.stores.borrow();
    catalog.topic(&message.topic).is_some_and(|topic| {
        let log = stores[SHARED_STORE].logs.get(&topic.owner);
        log.is_some_and(|log| has_message(&log.restore().frames, topic.id, id))
    })
}
