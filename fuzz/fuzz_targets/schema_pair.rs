//! Fuzzes the compatibility check between two schema versions.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| danube_schema::fuzzing::pair(bytes));
