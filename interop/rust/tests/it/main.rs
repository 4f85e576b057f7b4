//! Tests the broker with the published upstream Rust client and its generated gRPC stubs.
//!
//! `broker` starts the binary named by `DANUBE_BIN`, and `clients` and `wire` hold helpers.
//! `checklist` covers undocumented behaviour that clients rely on. Each test starts its own broker
//! and waits for events instead of sleeping.

mod active_consumer;
mod basic;
mod broker;
mod cases;
mod checklist;
mod clients;
mod cluster;
mod key_shared;
mod partitions;
mod poison;
mod reconnect;
mod reliable;
mod restart;
mod schemas;
mod secured;
mod wire;

use test_limit as _;
