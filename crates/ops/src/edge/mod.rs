//! Operations on an edge: one file per verb.

mod status;

pub use status::Status;
