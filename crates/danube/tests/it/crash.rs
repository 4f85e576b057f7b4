//! Kills the broker with SIGKILL at random times under load, and checks that no acknowledged
//! publish or ack is lost, that order is kept, and that no unpublished message appears.

use crate::harness::Node;
use crate::load::Load;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::task::block_in_place;

/// Number of kills, all on the same data directory.
const ROUNDS: u32 = 20;
/// Maximum time under load before a kill. Short runs also hit clients that are still connecting.
const UPTIME_MAX_US: u64 = 200_000;

/// A xorshift64 random number generator, so that a printed seed reproduces the kill times.
pub struct Random(u64);

impl Random {
    /// Returns a generator and its seed, taken from `DANUBE_TEST_SEED` or else from the clock.
    pub fn seeded() -> (Random, u64) {
        let given = std::env::var("DANUBE_TEST_SEED").ok();
        let seed = given.map_or_else(
            || {
                let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
                u64::from(since.subsec_nanos()) ^ since.as_secs() << 30
            },
            |text| text.parse().expect("DANUBE_TEST_SEED is a number"),
        );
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_acknowledged_is_lost_by_sigkill() {
    let (mut random, seed) = Random::seeded();
    println!("kill times from DANUBE_TEST_SEED={seed}");
    let mut node = block_in_place(Node::start);
    let addresses = node.addresses().clone();
    let mut load = Load::set_up(&addresses).await;
    for round in 1..=ROUNDS {
        // Every fifth round runs for the maximum time, so that many messages are acknowledged.
        let uptime = if round % 5 == 0 { UPTIME_MAX_US } else { random.below(UPTIME_MAX_US) };
        let killing = async {
            tokio::time::sleep(Duration::from_micros(uptime)).await;
            block_in_place(|| node.kill());
        };
        load.run(&addresses, killing).await;
        block_in_place(|| node.restart());
        println!("round {round}: killed after {uptime} us, {} acknowledged", load.acknowledged());
    }
    assert!(load.acknowledged() > 0, "the broker served under load");
    load.check(&addresses).await;
}
