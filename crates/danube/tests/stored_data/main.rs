//! Tests that the current version opens data directories written by earlier releases without losing
//! anything.
//!
//! The script `compat/data/record.sh` created the archives with the released binaries. Read it to
//! see what each archive contains.

// Some helpers are used only by the tests that need Linux.
#![cfg_attr(not(target_os = "linux"), allow(dead_code))]

mod archive;
mod backup;
mod cluster;
mod edge;
mod events;
#[path = "../support/harness.rs"]
mod harness;
mod histories;
mod migration;
mod replicated;
mod schemas;
mod secured;
mod sessions;
mod split_queues;
mod sqs;
mod standalone;
mod steps;
mod subscriptions;
mod tasks;
mod webhooks;
mod workflows;

use test_limit as _;
