//! The stable codes that tell a program the cause of an error. The wording of an error may change.
//!
//! Invariant: a released code is never renamed or removed.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;

/// The cause of an error, in more detail than its kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum Reason {
    /// The request may have taken effect.
    OutcomeUnknown,
    /// The request has run, but its response was dropped.
    ResponseDropped,
    /// Writing earlier acks to the journal has failed, and the topic is retrying that write.
    JournalBehind,
    /// A limit is reached that waiting does not lift.
    LimitReached,
    /// A cancellation has taken effect, but some of the tasks may go on.
    CancelIncomplete,
    /// A limit on the publish rate is reached.
    RateLimited,
    /// A partition's tasks have saved as much state as they may.
    SavedStateFull,
    /// The message exceeds its topic's size limit.
    MessageTooLarge,
    /// The message has too many attributes.
    TooManyAttributes,
    /// The topic stores no messages, so none can be pulled.
    NonReliable,
    /// The topic has more partitions than the producer divides its messages among.
    PartitionsAdded,
    /// The subscription was deleted, so no consumer creates it again.
    SubscriptionDeleted,
    /// A cause without a code of its own, or with one that this version does not know.
    #[default]
    Other,
}

/// Each reason before `Other`, with its code and its description in the reference.
const REASONS: &[(Reason, &str, &str); Reason::Other as usize] = &[
    (
        Reason::OutcomeUnknown,
        "outcome_unknown",
        "The request may have taken effect. Repeat it only if that does no harm, for example \
         with the same sequence number or signal id.",
    ),
    (
        Reason::ResponseDropped,
        "response_dropped",
        "The request has run, but the broker had no memory for the response. Read earlier \
         responses, or ask for less.",
    ),
    (
        Reason::JournalBehind,
        "journal_behind",
        "The topic is writing earlier acks to its journal again. Repeat the request after a \
         second.",
    ),
    (
        Reason::LimitReached,
        "limit_reached",
        "A limit is reached that waiting does not lift, such as the number of topics or of a \
         subject's versions. Delete something, or raise the limit.",
    ),
    (
        Reason::CancelIncomplete,
        "cancel_incomplete",
        "A cancellation has taken effect, but the tasks that the message describes may go on.",
    ),
    (
        Reason::RateLimited,
        "rate_limited",
        "The topic or the caller is at its `max_publish_rate`. Publish more slowly.",
    ),
    (
        Reason::SavedStateFull,
        "saved_state_full",
        "The unfinished tasks of a partition have saved as much state as they may. Let tasks \
         finish, or cancel them.",
    ),
    (
        Reason::MessageTooLarge,
        "message_too_large",
        "The message exceeds its topic's `max_message_size`. Publish a reference to the data.",
    ),
    (
        Reason::TooManyAttributes,
        "too_many_attributes",
        "The message has more attributes than are allowed. Move some into the payload.",
    ),
    (
        Reason::NonReliable,
        "non_reliable",
        "An HTTP pull is refused because the topic stores no messages. Attach a consumer instead.",
    ),
    (
        Reason::PartitionsAdded,
        "partitions_added",
        "The topic has more partitions than the producer knows. Look them up, and send the refused \
         messages to their new partitions. The libraries do that themselves.",
    ),
    (
        Reason::SubscriptionDeleted,
        "subscription_deleted",
        "The subscription was deleted. Stop its consumers, or create it again with `topics \
         create-subscription`.",
    ),
];

impl Reason {
    /// Returns the code, such as `message_too_large`.
    pub fn code(self) -> &'static str {
        let found = REASONS.iter().find(|(reason, ..)| *reason == self);
        found.map_or("other", |(_, code, _)| code)
    }

    /// Returns the reason with this code, or [`Reason::Other`] if there is none.
    pub fn from_code(code: &str) -> Reason {
        let found = REASONS.iter().find(|(_, known, _)| *known == code);
        found.map_or(Reason::Other, |(reason, ..)| *reason)
    }

    pub(crate) fn is_other(&self) -> bool {
        *self == Reason::Other
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.code())
    }
}

impl Serialize for Reason {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.code())
    }
}

impl<'de> Deserialize<'de> for Reason {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Reason, D::Error> {
        String::deserialize(deserializer).map(|code| Reason::from_code(&code))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect_file;

    /// The part of the page after this line is generated.
    const MARKER: &str = "<!-- Generated from crates/core/src/reason.rs by `cargo xtask fix`. -->";

    #[test]
    fn every_code_is_unique_and_an_unknown_one_is_accepted() {
        for (reason, code, _) in REASONS {
            assert_eq!((Reason::from_code(code), reason.code()), (*reason, *code));
        }
        assert_eq!(Reason::from_code("of_a_later_version").code(), "other");
    }

    #[test]
    fn the_reference_lists_every_code() {
        let file = expect_file!["../../../docs/reference/errors.md"];
        let text = file.data();
        let (introduction, _) = text.split_once(MARKER).expect("the page has the marker");
        let mut page = format!("{introduction}{MARKER}\n\n| Code | Meaning |\n|---|---|\n");
        for (_, code, about) in REASONS {
            page.push_str(&format!("| `{code}` | {about} |\n"));
        }
        file.assert_eq(&page);
    }
}
