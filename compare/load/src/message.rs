//! The payloads. Each has a number and a send time, followed by bytes that do not compress.

use anyhow::{Context, Result};
use bytes::{Buf, BufMut, Bytes};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Returns the time on the clock that producers and consumers share.
pub fn now() -> Duration {
    EPOCH.elapsed()
}

pub struct Header {
    pub number: u64,
    pub sent: Duration,
}

impl Header {
    /// Returns a payload of `len` bytes, rounded up to a multiple of eight.
    pub fn to_payload(&self, len: usize) -> Bytes {
        let mut payload = Vec::with_capacity(len);
        payload.put_u64_le(self.number);
        payload.put_u64_le(self.sent.as_nanos() as u64);
        // Xorshift, whose state must not be zero.
        let mut noise = (self.number + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        while payload.len() < len {
            noise ^= noise << 13;
            noise ^= noise >> 7;
            noise ^= noise << 17;
            payload.put_u64_le(noise);
        }
        payload.into()
    }

    pub fn parse(mut payload: &[u8]) -> Result<Header> {
        let mut field = || payload.try_get_u64_le().context("a payload is too short");
        Ok(Header { number: field()?, sent: Duration::from_nanos(field()?) })
    }
}
