//! The sending side of topic moves.
//!
//! The [`MoveQueue`] gathers placement groups into batches. For each batch, an [`OutgoingMove`]
//! copies the logs while their topics are served, stops the topics for the last part only, and then
//! releases them in one catalog change. A failed attempt leaves a group with its owner.
//!
//! Invariant: a topic stays stopped until the outcome of its release is known, because the target
//! may already own it.

mod attempt;
mod group;
mod queue;
#[cfg(test)]
mod tests;

pub use attempt::{Effect, Event, OutgoingMove, TopicResult};
pub use group::{MovingGroup, MovingTopic, RETRY_BACKOFF_MIN};
pub use queue::{Adoption, Job, MoveQueue};
