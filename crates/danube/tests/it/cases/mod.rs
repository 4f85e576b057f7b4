//! Failure scenarios that users have reported for other brokers and that the upstream clients
//! cannot express. `interop/rust/tests/it/cases/mod.rs` lists all scenarios.

mod dead_letter_crash;
mod failing_copy;
mod late_acks;
