//! The on-disk encodings of the log: frames, file headers and names, extents and topic metadata. No
//! I/O happens here.
//!
//! Every encoding round-trips, and decoding never panics on any input.

pub(crate) mod batch;
pub(crate) mod block;
pub(crate) mod chain;
pub(crate) mod directory;
pub(crate) mod extent;
pub(crate) mod extras;
pub(crate) mod frame;
pub(crate) mod header;
pub(crate) mod input;
pub(crate) mod lineage;
pub(crate) mod step;
mod task;
pub(crate) mod time_search;
