//! The catalog's format level: the version number of its commands and snapshots. A broker refuses to
//! read either at a level above its own.

use danube_core::fault::{Fault, FaultKind};

/// The highest format level that this version can apply.
pub const LEVEL: u32 = 16;

/// The refusal of something that a later version wrote.
pub(crate) fn too_new(what: &str, level: u32) -> Fault {
    Fault::new(
        FaultKind::Unsupported,
        format!(
            "catalog {what} needs level {level}, this version of danube knows level {LEVEL}; \
             start a version that knows level {level}"
        ),
    )
}
