//! Error text that includes the chain of sources, where the HTTP client keeps the actual cause.

use std::error::Error;

/// Formats `error` followed by each source that its text does not already contain.
pub(crate) fn with_causes(error: &dyn Error) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |cause| (*cause).source()) {
        let cause = cause.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}
