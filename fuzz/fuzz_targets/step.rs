//! Fuzzes the decoder of subscription progress records.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| danube_store::fuzzing::step(bytes));
