//! Fuzzes the decoder of journal frames.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| danube_store::fuzzing::frame(bytes));
