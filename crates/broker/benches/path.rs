//! Measures the broker's time and allocations per message, and its heap per queue, without a
//! network.
//!
//! `cargo bench -p danube-broker --bench path -- [OPTION]... [SCENARIO]...` prints one line per
//! scenario. `README.md` lists the scenarios and options, and `cargo xtask bench` reads the
//! output. A message delivered to several subscriptions counts once for each.
//!
//! Times are for one serving thread. The fastest round is reported, because other load on the
//! machine can only slow a round down. Allocations are those of the whole process in the median
//! round. A reallocation counts only its growth, and a reused buffer counts nothing. A retained
//! copy of every payload therefore shows as 1 byte per payload byte, while a copy into a connection
//! buffer barely shows.

use danube_broker::bench_support::{
    BenchBroker, Delivering, FanningOut, Load, Publishing, Queues, Round,
};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};
use std::alloc::System;
use std::num::NonZeroU8;
use std::process::ExitCode;
use std::time::{Duration, Instant};

#[global_allocator]
static COUNTING: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// The workload of the scenarios with several frames in flight.
const QUEUE_LOAD: Load = Load { batch: 40, len: 256, messages: 8_000 };
/// Number of queues whose heap is measured; enough for the broker's fixed buffers to matter little.
const HEAP_QUEUES: u32 = 10_000;

struct Options {
    /// Names of scenarios or of their groups. Empty selects all.
    selected: Vec<String>,
    rounds: u32,
    frames: u32,
    pauses: bool,
}

impl Options {
    fn parse(mut arguments: impl Iterator<Item = String>) -> Result<Options, String> {
        let mut options = Options { selected: Vec::new(), rounds: 9, frames: 8, pauses: false };
        while let Some(argument) = arguments.next() {
            let mut number = || match arguments.next().map(|text| text.parse::<NonZeroU8>()) {
                Some(Ok(number)) => Ok(u32::from(number.get())),
                _ => Err(format!("{argument} takes a number from 1 to 255")),
            };
            match argument.as_str() {
                "--rounds" => options.rounds = number()?,
                "--frames" => options.frames = number()?,
                "--pause" => options.pauses = true,
                // Cargo passes this to every benchmark.
                "--bench" => {}
                word if scenarios().iter().any(|(name, _)| selects(word, name)) => {
                    options.selected.push(word.to_owned());
                }
                word => {
                    return Err(format!("{word} is no scenario or option; see benches/README.md"));
                }
            }
        }
        Ok(options)
    }

    /// With `--pause`, prints `event` and waits for a line of input, so that a profiler can act.
    fn pause(&self, event: &str) {
        if self.pauses {
            println!("{event}");
            std::io::stdin().read_line(&mut String::new()).expect("input is readable");
        }
    }
}

fn selects(word: &str, name: &str) -> bool {
    name.strip_prefix(word).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

enum Scenario {
    Publish(Load),
    Deliver(Load, u32),
    FanOut(Load, u32),
    Queues { topics: u32, has_consumer: bool },
    Heap { has_cache: bool },
}

fn scenarios() -> Vec<(String, Scenario)> {
    let mut all = Vec::new();
    for (batch, len, messages) in [(1, 1024, 2_000), (100, 1024, 2_000), (1_000, 100, 20_000)] {
        let load = Load { batch, len, messages };
        all.push((format!("publish/{batch}x{len}"), Scenario::Publish(load.clone())));
        for count in [1, 10] {
            let shape = format!("{batch}x{len}/{count}");
            all.push((format!("deliver/{shape}"), Scenario::Deliver(load.clone(), count)));
            all.push((format!("fan-out/{shape}"), Scenario::FanOut(load.clone(), count)));
        }
    }
    for (group, has_consumer) in [("topics", false), ("queues", true)] {
        for topics in [1, 1_000] {
            all.push((format!("{group}/{topics}"), Scenario::Queues { topics, has_consumer }));
        }
    }
    for (name, has_cache) in [("heap/with-cache", true), ("heap/without-cache", false)] {
        all.push((name.to_owned(), Scenario::Heap { has_cache }));
    }
    all
}

fn main() -> ExitCode {
    let options = match Options::parse(std::env::args().skip(1)) {
        Ok(options) => options,
        Err(error) => {
            eprintln!("error: {error}");
            return ExitCode::FAILURE;
        }
    };
    for (name, scenario) in scenarios() {
        if options.selected.is_empty() || options.selected.iter().any(|word| selects(word, &name)) {
            let figures = run(scenario, &options);
            println!("{name:<20} {figures}");
        }
    }
    ExitCode::SUCCESS
}

/// Runs a scenario on a new broker and returns its figures as `name=value` pairs.
fn run(scenario: Scenario, options: &Options) -> String {
    let dir = tempfile::tempdir().expect("a directory");
    let broker =
        BenchBroker::start(dir.path(), !matches!(scenario, Scenario::Heap { has_cache: false }));
    let figures = match scenario {
        Scenario::Publish(load) => measure(Publishing::new(&broker, &load), &load, 1, options),
        Scenario::Deliver(load, count) => {
            measure(Delivering::new(&broker, &load, count), &load, count, options)
        }
        Scenario::FanOut(load, count) => {
            measure(FanningOut::new(&broker, &load, count), &load, count, options)
        }
        Scenario::Queues { topics, has_consumer } => {
            let queues = Queues::new(&broker, &QUEUE_LOAD, topics, options.frames, has_consumer);
            measure(queues, &QUEUE_LOAD, 1, options)
        }
        Scenario::Heap { .. } => measure_heap(&broker, options),
    };
    broker.stop();
    figures
}

fn measure(mut round: impl Round, load: &Load, copies: u32, options: &Options) -> String {
    let mut allocations = Vec::new();
    let mut bytes = Vec::new();
    let mut best = Duration::MAX;
    round.prepare();
    round.run();
    for _ in 0..options.rounds {
        round.prepare();
        options.pause("begin");
        let region = Region::new(COUNTING);
        let started = Instant::now();
        round.run();
        best = best.min(started.elapsed());
        let stats = region.change();
        options.pause("end");
        allocations.push(stats.allocations + stats.reallocations);
        bytes.push(stats.bytes_allocated);
    }
    let messages = f64::from(load.messages * copies);
    let ns = best.as_secs_f64() * 1e9 / messages;
    let per_message = median(allocations) / messages;
    let per_byte = median(bytes) / (messages * load.len as f64);
    format!(
        "ns/message={ns:<6.0} allocations/message={per_message:<7.3} \
         allocated/payload={per_byte:<7.3} messages/round={messages}"
    )
}

/// Measures the live heap that a queue adds: a topic with a producer and a consumer, after one
/// message was published and acknowledged. That includes its catalog entries, 36 bytes of the
/// benchmark's own, and the cached message if the log has a cache.
fn measure_heap(broker: &BenchBroker, options: &Options) -> String {
    let load = Load { messages: HEAP_QUEUES, ..QUEUE_LOAD };
    let region = Region::new(COUNTING);
    let mut queues = Queues::new(broker, &load, HEAP_QUEUES, options.frames, true);
    queues.prepare();
    queues.run();
    let stats = region.change();
    let per_queue =
        |made: usize, freed: usize| (made as f64 - freed as f64) / f64::from(HEAP_QUEUES);
    let bytes = per_queue(stats.bytes_allocated, stats.bytes_deallocated);
    let blocks = per_queue(stats.allocations, stats.deallocations);
    format!("bytes/queue={bytes:<5.0} blocks/queue={blocks:.1}")
}

fn median(mut samples: Vec<usize>) -> f64 {
    samples.sort_unstable();
    samples[samples.len() / 2] as f64
}
