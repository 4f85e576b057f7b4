//! Reads the reason code of an error from another broker.
//!
//! This is the only place that interprets a broker's wording, and only that of version 0.2.0 and
//! earlier, which send no codes. Those versions and their libraries look for the same phrases, so
//! today's errors must keep them.

use danube_core::Reason;

/// The metadata key of the reason code in a gRPC error status.
pub const HEADER: &str = "x-danube-reason";

pub const OUTCOME_UNKNOWN: &str = "it is not known whether the request took effect";
pub const RESPONSE_DROPPED: &str = "the response was dropped";

const RELEASED_PHRASES: [(&str, Reason); 4] = [
    (OUTCOME_UNKNOWN, Reason::OutcomeUnknown),
    ("they are being written again", Reason::JournalBehind),
    ("is larger than its max_message_size", Reason::MessageTooLarge),
    (" attributes; at most ", Reason::TooManyAttributes),
];

/// Returns the reason of an error. `code` is empty if the broker has sent none.
pub fn read(code: &str, message: &str) -> Reason {
    if !code.is_empty() {
        return Reason::from_code(code);
    }
    if message.starts_with(RESPONSE_DROPPED) {
        return Reason::ResponseDropped;
    }
    let found = RELEASED_PHRASES.iter().find(|(phrase, _)| message.contains(phrase));
    found.map_or(Reason::Other, |(_, reason)| *reason)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limit;
    use crate::proto::danube::StreamMessage;

    #[test]
    fn the_wording_counts_only_without_a_code() {
        let quoted = format!("there is no signal `{OUTCOME_UNKNOWN}`");
        assert_eq!(read("other", &quoted), Reason::Other);
        assert_eq!(read("outcome_unknown", "reworded"), Reason::OutcomeUnknown);
        let released = "it stopped; it is not known whether the request took effect";
        assert_eq!(read("", released), Reason::OutcomeUnknown);
    }

    #[test]
    fn refused_messages_keep_the_phrases_that_released_libraries_look_for() {
        let topic = danube_core::TopicName::parse("/default/t").unwrap();
        let attributes = (0..20_000).map(|number| (number.to_string(), String::new())).collect();
        let message = StreamMessage { attributes, ..StreamMessage::default() };
        let too_many = limit::check_message_len(&topic, &message, 1 << 20).unwrap_err();
        let too_long = limit::too_long(&topic, 2, 1);
        for (fault, reason) in
            [(too_many, Reason::TooManyAttributes), (too_long, Reason::MessageTooLarge)]
        {
            assert_eq!((fault.reason, read("", &fault.message)), (reason, reason));
        }
    }
}
