//! Fuzzes the verification of tokens and their claims.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| danube_keys::fuzzing::token(bytes));
