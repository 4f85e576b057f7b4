//! Generates names for producers, consumers and correlation ids, and completes topic names.

use danube_core::input::qualified_topic;
use std::borrow::Cow;
use std::hash::{BuildHasher, Hasher, RandomState};

/// Returns a random name that is unique with high probability.
pub(crate) fn unique_name() -> String {
    // `RandomState` is seeded by the operating system and differs for each instance.
    format!("sdk-{:016x}", RandomState::new().build_hasher().finish())
}

/// Completes a short topic name, pattern or task id, such as `jobs` or `shop/jobs@17`.
pub(crate) fn qualified(name: &str) -> Cow<'_, str> {
    if name.is_empty() || name.starts_with('/') {
        name.into()
    } else {
        qualified_topic(name, "default").into()
    }
}
