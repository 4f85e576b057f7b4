//! The demo script: six jobs, a worker crash, and a job that is dead-lettered and replayed. Each
//! step checks its result.

use super::narrator::{EventOutcome, Narrator};
use super::temporary::TemporaryBroker;
use super::worker::{Job, Worker};
use crate::failure::Failure;
use crate::wire;
use danube_sdk::Client;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const TOPIC: &str = "/default/thumbnails";
const WORKERS: &str = "workers";
const FILES: [&str; 6] = ["ant.png", "bee.png", "cat.png", "dog.svg", "elk.png", "fox.png"];
/// The job during which the first worker crashes.
const CRASH_JOB: &str = "cat.png";
/// The job that fails until the worker is fixed.
const FAILING_JOB: &str = "dog.svg";
const FAILURE_REASON: &str = "cannot read SVG";
/// Maximum deliveries per job under the demo's failure policy.
const DELIVERIES_MAX: u32 = 3;
/// Timeout for the dead letter to appear.
const DEAD_LETTER_TIMEOUT: Duration = Duration::from_secs(10);

/// Delivery and completion counts per job.
#[derive(Default)]
struct JobCounts {
    deliveries: BTreeMap<String, u32>,
    done: BTreeMap<String, u32>,
}

impl JobCounts {
    /// Counts a delivery of `job` and returns its attempt number.
    fn delivered(&mut self, job: &Job) -> u32 {
        let count = self.deliveries.entry(job.file.clone()).or_default();
        *count += 1;
        *count
    }

    fn done(&mut self, job: &Job) {
        *self.done.entry(job.file.clone()).or_default() += 1;
    }
}

/// Runs all steps of the demo, failing at the first unexpected result.
pub async fn play(narrator: &Narrator, broker: &TemporaryBroker) -> Result<(), Failure> {
    let began = Instant::now();
    let at = broker.addresses();
    let dir = broker.dir().display();
    narrator
        .narrate(&format!(
            "A task queue and its flaky workers. The broker runs in this process, on\n\
             http://{}, with its files in {dir}.",
            at.broker
        ))
        .await?;
    let client = Client::connect(format!("http://{}", at.broker)).await;
    let client = client.map_err(|error| wire::failure("cannot connect to the broker", &error))?;
    let mut counts = JobCounts::default();

    let first = make_queue(narrator, &client).await?;
    publish(narrator, &client).await?;
    let second = crash_worker(narrator, &client, first, &mut counts).await?;
    let second = exhaust_retries(narrator, second, &mut counts).await?;
    read_dead_letter(narrator).await?;
    second.stop().await;
    fix_and_replay(narrator, &client, &mut counts).await?;
    drain(narrator, &counts, began).await
}

async fn make_queue(narrator: &Narrator, client: &Client) -> Result<Worker, Failure> {
    narrator.heading("1. Create a task queue").await?;
    narrator.ctl(&format!("topics create {TOPIC} --intent task_queue")).await?;
    narrator
        .narrate(
            "Messages are on disk before they are acknowledged. A failed job is redelivered,\n\
             and dead-lettered if it keeps failing. Limit each job to three deliveries:",
        )
        .await?;
    let worker = Worker::subscribe("worker-1", client, TOPIC, WORKERS).await?;
    let change =
        format!("--max-redelivery-count {} --base-redelivery-delay-ms 500", DELIVERIES_MAX - 1);
    narrator.ctl(&format!("topics set-failure-policy {TOPIC} -s {WORKERS} {change}")).await?;
    Ok(worker)
}

async fn publish(narrator: &Narrator, client: &Client) -> Result<(), Failure> {
    narrator.heading("2. Publish six jobs").await?;
    let failed = |error| wire::failure("cannot publish the jobs", &error);
    let producer = client.producer(TOPIC).name("producer").open().await.map_err(failed)?;
    for file in FILES {
        producer.send(file, None).await.map_err(failed)?;
        narrator.event("producer", file, EventOutcome::Good, "acknowledged, on disk").await?;
    }
    producer.close().await.map_err(failed)
}

async fn crash_worker(
    narrator: &Narrator,
    client: &Client,
    mut first: Worker,
    counts: &mut JobCounts,
) -> Result<Worker, Failure> {
    narrator.heading("3. A worker crashes").await?;
    loop {
        let job = first.next().await?;
        counts.delivered(&job);
        if job.file == CRASH_JOB {
            first.crash(narrator, job).await?;
            break;
        }
        first.done(narrator, &job, "").await?;
        counts.done(&job);
    }
    narrator
        .narrate("The broker immediately redelivers the unacknowledged job to the next worker:")
        .await?;
    let mut second = Worker::subscribe("worker-2", client, TOPIC, WORKERS).await?;
    let job = second.next().await?;
    let count = counts.delivered(&job);
    expect(job.file == CRASH_JOB && count == 2, || {
        format!("received {} instead of {CRASH_JOB}", job.file)
    })?;
    second.done(narrator, &job, " (2nd delivery)").await?;
    counts.done(&job);
    Ok(second)
}

async fn exhaust_retries(
    narrator: &Narrator,
    mut worker: Worker,
    counts: &mut JobCounts,
) -> Result<Worker, Failure> {
    narrator.heading("4. A job that fails every time").await?;
    let mut failed: Option<Instant> = None;
    let mut others = FILES.len() - 4;
    loop {
        let job = worker.next().await?;
        let count = counts.delivered(&job);
        if job.file != FAILING_JOB {
            worker.done(narrator, &job, ", not blocked by the failing job").await?;
            counts.done(&job);
            others -= 1;
            continue;
        }
        let note = match failed {
            None => String::new(),
            Some(failed) => {
                format!(" ({}, after {} ms)", ordinal(count), failed.elapsed().as_millis())
            }
        };
        failed = Some(Instant::now());
        worker.fails(narrator, &job, FAILURE_REASON, &note).await?;
        if count == DELIVERIES_MAX {
            break;
        }
    }
    expect(others == 0, || format!("{others} jobs were blocked by the failing job"))?;
    narrator
        .narrate("The delay doubles each time. That was the last delivery that the policy allows.")
        .await?;
    Ok(worker)
}

async fn read_dead_letter(narrator: &Narrator) -> Result<(), Failure> {
    narrator.heading("5. Inspect the dead letter").await?;
    let until = Instant::now() + DEAD_LETTER_TIMEOUT;
    while narrator.ctl_silently(&format!("topics peek {TOPIC}-dlq")).await?.data
        == serde_json::json!([])
    {
        expect(Instant::now() < until, || "no dead letter arrived".to_owned())?;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let peeked = narrator.ctl(&format!("topics peek {TOPIC}-dlq --output json")).await?;
    let dead_letter = &peeked.data[0];
    let reason = &dead_letter["attributes"]["x-failure-reason"];
    expect(dead_letter["payload"] == FAILING_JOB && reason == FAILURE_REASON, || {
        format!("unexpected dead letter {dead_letter}")
    })?;
    narrator.narrate("Peeking does not affect cursors, counters or consumers.").await
}

async fn fix_and_replay(
    narrator: &Narrator,
    client: &Client,
    counts: &mut JobCounts,
) -> Result<(), Failure> {
    narrator.heading("6. Fix the worker, replay the dead letter").await?;
    narrator.narrate("worker-3 is a new version that reads SVG. Preview the replay first:").await?;
    let mut worker = Worker::subscribe("worker-3", client, TOPIC, WORKERS).await?;
    narrator.ctl(&format!("topics replay-dlq {TOPIC}-dlq --dry-run")).await?;
    let replay = narrator.ctl(&format!("topics replay-dlq {TOPIC}-dlq")).await?;
    expect(replay.data["replayed"] == 1, || format!("unexpected replay result {}", replay.data))?;
    let job = worker.next().await?;
    counts.delivered(&job);
    let replays = job.message.attribute("x-replay-count").unwrap_or_default();
    expect(job.file == FAILING_JOB && replays == "1", || {
        format!("received {} with replay count {replays}", job.file)
    })?;
    worker.done(narrator, &job, ", delivery count reset").await?;
    counts.done(&job);
    worker.stop().await;
    Ok(())
}

async fn drain(narrator: &Narrator, counts: &JobCounts, began: Instant) -> Result<(), Failure> {
    narrator.heading("7. Drained").await?;
    let why = narrator.ctl(&format!("topics why {TOPIC} -s {WORKERS}")).await?;
    expect(why.text.contains("drained"), || why.text.clone())?;
    let all_done = FILES.iter().all(|file| counts.done.get(*file) == Some(&1));
    expect(all_done, || format!("not every job was done once: {:?}", counts.done))?;
    let delivered: u32 = counts.deliveries.values().sum();
    let repeats = delivered as usize - FILES.len();
    narrator.heading("Six jobs in, six jobs done, none lost and none done twice").await?;
    let seconds = began.elapsed().as_secs_f64();
    narrator
        .narrate(&format!(
            "{delivered} deliveries, {repeats} of them repeats; 1 worker killed, 1 dead letter, \
             1 replay; {seconds:.1} s.\n\
             The temporary broker and its files are removed. To run your own: danube start"
        ))
        .await
}

fn ordinal(count: u32) -> String {
    match count {
        2 => "2nd delivery".to_owned(),
        3 => "3rd delivery".to_owned(),
        _ => format!("delivery {count}"),
    }
}

/// Fails the demo with the message from `otherwise` unless `holds` is true.
fn expect(holds: bool, otherwise: impl FnOnce() -> String) -> Result<(), Failure> {
    if holds {
        return Ok(());
    }
    Err(Failure::refused(format!("the demo failed: {}", otherwise()))
        .help("please report this, with the output above"))
}
