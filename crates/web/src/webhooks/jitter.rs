//! Lengthens delays at random, so that requests that failed together are not repeated together.

use ring::rand::{SystemRandom, generate};

/// The fraction by which a delay is lengthened, in units of 1/1,024. It is always below a quarter.
#[derive(Debug, Clone, Copy)]
pub(super) struct Jitter(u8);

impl Jitter {
    pub(super) const NONE: Jitter = Jitter(0);

    pub(super) fn random() -> Jitter {
        let bytes = generate::<[u8; 1]>(&SystemRandom::new());
        bytes.map_or(Jitter::NONE, |bytes| Jitter(bytes.expose()[0]))
    }

    pub(super) fn lengthen(self, delay_ms: u64) -> u64 {
        delay_ms.saturating_add(delay_ms.saturating_mul(self.0.into()) / 1_024)
    }
}
