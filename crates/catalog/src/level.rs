//! The catalog's format level: the version number of its commands and snapshots. A broker refuses
//! to read either at a level above its own.

use danube_core::fault::{Fault, FaultKind};

/// The highest catalog format level that this version of the broker supports.
pub const LEVEL: u32 = 22;
/// The format level to which a broker raises an older catalog before it serves. Only the code that
/// applies stored commands sees a lower one.
pub const MIN_LEVEL: u32 = 22;
/// The format level of ordered and filtered subscriptions, and of replays to one subscription.
pub const ORDER_LEVEL: u32 = 22;

/// Returns the error for a command or snapshot whose format `level` is newer than this version
/// supports.
pub(crate) fn too_new(what: &str, level: u32) -> Fault {
    Fault::new(
        FaultKind::Unsupported,
        format!(
            "catalog {what} needs level {level}, but this version of danube supports format \
             levels up to {LEVEL}; start a version that supports level {level}"
        ),
    )
}
