//! Operations on the export to Iceberg tables: one file per verb.

mod status;

pub use status::Status;
