//! Tests of the stored format, and a simulation of whole groups.

mod disk;
mod erasure;
mod format;
mod full_disks;
mod histories;
mod ledger;
mod linked_segments;
mod lost_majority;
mod network;
mod progress;
mod repairs;
mod world;

use proptest::prelude::Rng;
use proptest::test_runner::{RngAlgorithm, TestRng};

/// Seeded random numbers that tasks can share.
struct Random(parking_lot::Mutex<TestRng>);

impl Random {
    fn new(seed: u64) -> Random {
        Random(TestRng::from_seed(RngAlgorithm::ChaCha, &seed.to_le_bytes().repeat(4)).into())
    }

    fn below(&self, end: usize) -> usize {
        self.0.lock().next_u64() as usize % end
    }
}
