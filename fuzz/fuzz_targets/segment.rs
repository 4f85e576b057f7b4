//! Fuzzes the reader of segment files.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| danube_store::fuzzing::segment(bytes));
