//! Operations on the log's use of remote storage: one file per verb.

mod cost;

pub use cost::Cost;
