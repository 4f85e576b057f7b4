//! Fuzzes log recovery with arbitrary data directory contents.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| danube_store::fuzzing::open(bytes));
