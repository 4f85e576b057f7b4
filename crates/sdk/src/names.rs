//! Generates names for producers, consumers and correlation ids.

use std::hash::{BuildHasher, Hasher, RandomState};

/// Returns a random name that is unique with high probability.
pub(crate) fn unique_name() -> String {
    // `RandomState` is seeded by the operating system and differs for each instance.
    format!("sdk-{:016x}", RandomState::new().build_hasher().finish())
}
