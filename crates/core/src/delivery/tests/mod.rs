//! Tests of the whole delivery engine: scripted scenarios with expected traces, and random
//! histories checked against a model.

mod ahead;
mod cases;
mod delays;
mod evicting;
mod failures;
mod leases;
mod modes;
mod pulls;
mod random;
mod robust;
mod script;
mod survival;
