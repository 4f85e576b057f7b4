//! Generates names for producers, consumers and correlation ids.

use std::hash::{BuildHasher, Hasher, RandomState};

/// A name that nobody else has.
pub(crate) fn fresh_name() -> String {
    // The standard library's hashers are seeded by the system, differently each time.
    format!("sdk-{:016x}", RandomState::new().build_hasher().finish())
}
