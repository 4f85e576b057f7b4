//! Data directories that released commits wrote open whole in this version.
//!
//! `compat/data/record.sh` wrote the archives with the released binaries, and shows what is in each.

mod archive;
mod cluster;
#[path = "../it/harness.rs"]
mod harness;
mod migration;
mod secured;
mod standalone;
mod tasks;
