//! Every byte layout of the log, and what goes with it: frames, headers and names of files, extents,
//! what is known of topics.
//!
//! What this leaves to others: reading and writing files.
//!
//! Law: what is encoded decodes to the same, and no bytes can make decoding panic.

pub(crate) mod batch;
pub(crate) mod directory;
pub(crate) mod extent;
pub(crate) mod extras;
pub(crate) mod frame;
pub(crate) mod header;
pub(crate) mod input;
pub(crate) mod lineage;
pub(crate) mod step;
mod task;
