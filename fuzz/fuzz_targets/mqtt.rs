//! Fuzzes the MQTT decoder, and the session with what it decodes.
#![no_main]

/// The pure modules of `crates/mqtt`. Depending on that crate would instrument most of the broker.
#[path = "../../crates/mqtt/src"]
#[allow(dead_code)]
mod mqtt {
    pub mod codec;
    pub mod fuzzing;
    pub mod packet;
    pub mod session;
}

use mqtt::{codec, fuzzing, packet, session};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    fuzzing::connection(bytes);
});
