//! Headers from which a producer learns its message's offset (`SendMessage`), and beforehand how
//! the topic will treat it (`TopicPartitions`). The upstream API's responses have no fields for
//! that.

/// In a request, asks for a receipt, whatever its value. In the response, holds the offset, or
/// [`VOLATILE`].
pub const HEADER: &str = "x-danube-receipt";
/// The receipt of a topic that stores no messages.
pub const VOLATILE: &str = "volatile";
/// In the response to a `TopicPartitions` that asked for a receipt, the subject whose schema id
/// every message must carry.
pub const ENFORCED_SUBJECT: &str = "x-danube-enforced-subject";
