//! The header with which a caller of `SendMessage` learns its message's offset. The response message
//! belongs to the upstream API and has no field for it.

/// In a request, asks for a receipt, whatever its value. In the response, holds the offset, or
/// [`VOLATILE`].
pub const HEADER: &str = "x-danube-receipt";
/// The receipt of a topic that stores no messages.
pub const VOLATILE: &str = "volatile";
