//! Measures the broker's time and allocations per message, without a network.
//!
//! `cargo bench -p danube-broker --bench path` prints one row per scenario; the scenarios are in
//! `danube_broker::measured`. A message delivered to several subscriptions counts once for each.
//! Times are for one serving thread and one batch in flight. The fastest round is reported, because
//! other load on the machine can only slow a round down. Allocations are those of the whole process
//! in the median round. A reallocation counts only its growth, and a reused buffer counts nothing.
//! A retained copy of every payload therefore shows as 1 byte per payload byte, while a copy into a
//! connection buffer barely shows.

use danube_broker::measured::{Delivering, FanningOut, Load, Publishing, Round, Stand};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};
use std::alloc::System;
use std::time::{Duration, Instant};

#[global_allocator]
static COUNTING: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Number of measured rounds per scenario.
const ROUNDS: u32 = 9;

fn main() {
    println!(
        "| path | batch | payload | subscriptions | ns/message | allocations/message | \
         bytes allocated/payload byte |"
    );
    println!("|---|---|---|---|---|---|---|");
    // Rounds are small, so that all fit in the first journal file and no background copying starts.
    for (batch, len, messages) in [(1, 1024, 2_000), (100, 1024, 2_000), (1_000, 100, 20_000)] {
        let load = Load { batch, len, messages };
        measure("publish", &load, 0, |stand| Box::new(Publishing::new(stand, &load)));
        for count in [1, 10] {
            measure("deliver and ack", &load, count, |stand| {
                Box::new(Delivering::new(stand, &load, count))
            });
        }
        for count in [1, 10] {
            measure("publish and deliver, in memory", &load, count, |stand| {
                Box::new(FanningOut::new(stand, &load, count))
            });
        }
    }
}

fn measure(
    path: &str,
    load: &Load,
    subscriptions: u32,
    open: impl FnOnce(&Stand) -> Box<dyn Round + '_>,
) {
    let dir = tempfile::tempdir().expect("a directory");
    let stand = Stand::start(dir.path());
    let (mut allocations, mut bytes, mut best) = (Vec::new(), Vec::new(), Duration::MAX);
    let mut round = open(&stand);
    round.prepare();
    round.run();
    for _ in 0..ROUNDS {
        round.prepare();
        let region = Region::new(COUNTING);
        let started = Instant::now();
        round.run();
        best = best.min(started.elapsed());
        let stats = region.change();
        allocations.push(stats.allocations + stats.reallocations);
        bytes.push(stats.bytes_allocated);
    }
    drop(round);
    stand.stop();
    let Load { len, messages, batch } = *load;
    let messages = f64::from(messages) * f64::from(subscriptions.max(1));
    let ns = best.as_secs_f64() * 1e9 / messages;
    let per_message = median(allocations) / messages;
    let per_byte = median(bytes) / (messages * len as f64);
    println!(
        "| {path} | {batch} | {len} | {subscriptions} | {ns:.0} | {per_message:.3} | {per_byte:.3} |"
    );
}

fn median(mut samples: Vec<usize>) -> f64 {
    samples.sort_unstable();
    samples[samples.len() / 2] as f64
}
