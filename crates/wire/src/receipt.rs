//! Headers from which a producer learns its message's offset (`SendMessage`), and beforehand how
//! the topic will treat it (`TopicPartitions`). The upstream API's responses have no fields for
//! that.

/// In a request, asks for a receipt, whatever its value. In the response, holds the offset, or
/// [`VOLATILE`].
pub const HEADER: &str = "x-danube-receipt";
/// The receipt of a topic that stores no messages.
pub const VOLATILE: &str = "volatile";
/// The response header of `TopicPartitions` that names the schema subject whose schema id every
/// message must carry. It is sent only if the request has the header `x-danube-receipt`.
pub const ENFORCED_SUBJECT: &str = "x-danube-enforced-subject";
