//! The errors of requests that may have taken effect all the same.

use danube_core::{Fault, Reason};
use std::fmt::Display;

/// Returns the `Retry` error of a request whose outcome `cause` has made unknown.
pub fn fault(cause: impl Display) -> Fault {
    Fault::retry(format!("{cause}; it is not known whether the request took effect"))
        .because(Reason::OutcomeUnknown)
}
