//! The random numbers of process tests.

/// The seed that `cargo xtask verify` uses too.
const DEFAULT_SEED: u64 = 2_654_435_761;

/// A xorshift64 random number generator, so that a printed seed reproduces the faults.
pub struct Random(u64);

impl Random {
    /// Returns a generator and its seed, which is fixed unless `DANUBE_TEST_SEED` is set.
    pub fn seeded() -> (Random, u64) {
        let seed = std::env::var("DANUBE_TEST_SEED")
            .map_or(DEFAULT_SEED, |text| text.parse().expect("DANUBE_TEST_SEED is a number"));
        (Random(seed | 1), seed)
    }

    /// Returns a random number less than `bound`.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % bound
    }
}
