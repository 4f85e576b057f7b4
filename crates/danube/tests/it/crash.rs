//! Kills the broker with SIGKILL at random times under load, and checks that no acknowledged
//! publish or ack is lost, that order is kept, and that no unpublished message appears.

use crate::harness::Node;
use crate::load::Load;
use crate::random::Random;
use std::time::Duration;
use tokio::task::block_in_place;

/// Number of kills, all on the same data directory.
const ROUNDS: u32 = 20;
/// Maximum time under load before a kill. Short runs also hit clients that are still connecting.
const UPTIME_MAX_US: u64 = 200_000;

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
