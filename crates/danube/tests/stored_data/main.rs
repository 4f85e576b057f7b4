//! Tests that the current version opens data directories written by earlier releases without losing
//! anything.
//!
//! The script `compat/data/record.sh` created the archives with the released binaries. Read it to
//! see what each archive contains.

mod archive;
mod cluster;
#[path = "../it/harness.rs"]
mod harness;
mod migration;
mod secured;
mod standalone;
mod tasks;
