//! The binary seen from outside: its flags, its configuration, and a broker as a child process.
//!
//! Every test starts the real `danube`; what one function decides is tested beside it.

mod apply;
mod bad_input;
mod bench;
mod browser_origin;
mod cases;
mod cli;
mod cluster;
mod comforts;
mod config;
mod connections;
mod console;
mod crash;
mod crash_many_topics;
mod ctl;
mod demo;
mod deploy;
mod disk_full;
mod doctor;
mod doors;
mod failing_disk;
mod file_modes;
mod harness;
mod limits;
mod load;
mod lost_log;
mod lost_machine;
mod messages;
mod official;
mod platform;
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
mod traces;
mod trust_store;
mod unwritable_stderr;
mod wire;
