//! Fuzzes the decoder of log checkpoints.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| danube_store::fuzzing::checkpoint(bytes));
