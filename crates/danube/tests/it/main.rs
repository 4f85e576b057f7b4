//! Black-box tests of the `danube` binary: its flags, its configuration and a running broker.
//!
//! The tests run the real binary as a child process. Unit tests live next to the code they test.

// Some helpers are used only by the tests that need Linux.
#![cfg_attr(not(target_os = "linux"), allow(dead_code))]

mod apply;
mod bad_input;
mod bench;
mod browser_origin;
mod cases;
mod cli;
mod cli_usability;
#[cfg(target_os = "linux")]
mod cluster;
mod config;
mod connections;
mod console;
mod crash;
mod crash_many_topics;
mod ctl;
mod demo;
mod deploy;
#[cfg(target_os = "linux")]
mod disk_full;
mod doctor;
mod edge;
mod export;
#[cfg(target_os = "linux")]
mod failing_disk;
mod file_modes;
mod harness;
mod lakehouse;
mod limits;
mod limits_page;
mod listeners;
mod load;
mod lost_log;
mod lost_machine;
mod lost_tail;
mod mcp;
mod messages;
mod official;
mod platform;
mod publish_read;
mod pull;
mod retention;
mod schemas;
mod sdk;
mod secured;
mod secured_clients;
mod security;
mod stop;
mod tasks;
mod templates;
mod tools;
mod topic_roles;
mod traces;
mod trust_store;
mod typed_input;
mod untrusted;
mod unwritable_stderr;
mod wire;
