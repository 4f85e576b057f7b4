//! Fuzzes payload validation against a schema.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| danube_schema::fuzzing::payload(bytes));
