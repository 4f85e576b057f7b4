//! Tests of the whole delivery engine: scripted scenarios with expected traces, and arbitrary
//! input. Random histories are checked against a model in `danube-sim`.

mod ahead;
mod batches;
mod blame;
mod cases;
mod clock_jumps;
mod commands;
mod delays;
mod discards;
mod evicting;
mod failures;
mod keys;
mod leases;
mod logs;
mod modes;
mod order;
mod pulls;
mod robust;
mod script;
mod state_limit;
mod survival;
mod suspects;
pub(super) mod work;
