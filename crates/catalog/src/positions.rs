//! Checks that a position means the same in all partitions of a topic.

use crate::Catalog;
use danube_core::position::check_offset_in;
use danube_core::{Fault, Position, TopicName};

impl Catalog {
    /// Checks that `position` can apply to `topic`, which may name all partitions of a topic.
    ///
    /// # Errors
    /// `Invalid` for an offset in several partitions.
    pub fn check_position(&self, topic: &TopicName, position: Position) -> Result<(), Fault> {
        if !matches!(position, Position::Offset(_)) {
            return Ok(());
        }
        check_offset_in(topic.as_str(), &self.partitions(topic))
    }
}
