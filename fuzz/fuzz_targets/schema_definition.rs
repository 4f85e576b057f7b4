//! Fuzzes the parsers of schema definitions.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| danube_schema::fuzzing::definition(bytes));
