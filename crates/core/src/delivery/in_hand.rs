//! Finds the culprit among the messages that a loop's application has *in hand*: it has taken them
//! from its library's buffer, and has not settled them.
//!
//! If the application fails, each of them becomes a [suspect](super::suspects), which the library
//! passes on only while no other message is in hand. A library that sees the failure names them. If
//! it is lost, they are those whose start it has reported.
//!
//! Invariant: the loss of a loop that isolates suspects uses no attempt if it has several messages
//! of the partition in hand.

use super::blame::Buffer;
use super::slot::{SlotId, SlotState};
use super::stream::ConsumerStream;
use super::{DeliveryEngine, EngineEffect};
use crate::ids::{ConsumerId, Offset};

impl ConsumerStream {
    fn is_isolating_loop(&self) -> bool {
        self.isolates_suspects && self.buffer == Buffer::Reporting
    }
}

impl DeliveryEngine {
    /// Returns whether the loop `consumer` must pass the message on alone.
    #[inline]
    pub fn is_alone_in_hand(&self, consumer: ConsumerId, offset: Offset) -> bool {
        self.is_suspect(offset)
            && self.streams.of(consumer).is_some_and(ConsumerStream::is_isolating_loop)
    }

    pub(super) fn is_held_by_isolating_loop(&self, id: SlotId) -> bool {
        match self.slots.get(id).state() {
            SlotState::Queued { stream, .. } | SlotState::InFlight { stream, .. } => {
                self.streams.get(stream).is_some_and(ConsumerStream::is_isolating_loop)
            }
            _ => false,
        }
    }

    /// Makes suspects of the messages that a lost loop had in hand, among those that it `held`.
    /// Returns whether there were several. A single one is a suspect too, because the loop may have
    /// had others from another partition.
    pub(super) fn isolate_in_hand(
        &mut self,
        stream: &ConsumerStream,
        held: &[SlotId],
        out: &mut Vec<EngineEffect>,
    ) -> bool {
        if !stream.is_isolating_loop() {
            return false;
        }
        let offsets = held.iter().map(|id| self.slots.get(*id).offset);
        let in_hand: Vec<Offset> =
            offsets.filter(|offset| self.blame.is_started(*offset)).collect();
        for offset in &in_hand {
            self.make_suspect(*offset, out);
        }
        in_hand.len() > 1
    }
}
