//! Checks that a position means the same in all partitions of a topic.

use crate::Catalog;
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
        match self.partitions(topic).as_slice() {
            [first, _, ..] => Err(Fault::invalid(format!(
                "topic `{topic}` has partitions, each with its own offsets; name one, such as \
                 `{first}`, or give a time"
            ))),
            _ => Ok(()),
        }
    }
}
