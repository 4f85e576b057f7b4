//! A simulation of one broker's confirmations, with the real handlers, topics and log.
//!
//! A history has a topic for every pair of persistence level and sync mode. Clients send requests
//! and repeat them, while the disk stalls or fails, the broker restarts and settings change. The
//! test plays the uploader, so remote storage has only what it has chosen to upload. Each
//! confirmation is then compared with the log that a failure at that moment would have left.
//!
//! A seed repeats a history's choices, but not its timing. `DANUBE_TEST_ROUNDS` sets the number of
//! histories, and `DANUBE_TEST_SEED` the first seed.

mod broker;
mod claims;
mod requests;

use broker::SimulatedBroker;
use claims::{Claim, Confirmation, Promise};
use danube_core::intent::Persistence;
use danube_core::{TopicName, WalSyncMode};
use requests::{ClientRequest, Response, Settlement};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::JoinSet;

const HISTORIES: u64 = 4;
const STEPS: usize = 40;
const MODES: [WalSyncMode; 3] =
    [WalSyncMode::Async, WalSyncMode::OsCacheFlush, WalSyncMode::FsyncBatch];
/// How long the broker gets to respond. A later response is checked against a later log.
const RESPONSE_WAIT: Duration = Duration::from_millis(10);

/// The SplitMix64 generator.
struct Random(u64);

impl Random {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % end as u64) as usize
    }

    fn chance(&mut self, percent: usize) -> bool {
        self.below(100) < percent
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }
}

/// The client of one topic.
struct Client {
    topic: TopicName,
    promise: Promise,
    /// Counts the changes of `promise`.
    revision: u32,
    published: u64,
    /// The requests that earlier responses have made possible.
    next: Vec<ClientRequest>,
    sent: Vec<ClientRequest>,
}

impl Client {
    fn new_request(&mut self, random: &mut Random) -> ClientRequest {
        if random.chance(70)
            && let Some(request) = self.next.pop()
        {
            return request;
        }
        match random.below(20) {
            0 => ClientRequest::Purge { to: self.published / 4 },
            1 | 2 => ClientRequest::OpenProducer,
            3..=10 if self.published > 0 => ClientRequest::Pull,
            _ => {
                self.published += 1;
                ClientRequest::Publish { sequence: self.published }
            }
        }
    }

    /// Returns one of the last requests.
    fn repeated_request(&self, random: &mut Random) -> Option<ClientRequest> {
        let age = random.pick(&[0, 0, 0, 1, 2, 3]);
        self.sent.iter().rev().nth(age).copied()
    }
}

/// A response, with the state of its client when the request was sent.
struct Answered {
    client: usize,
    revision: u32,
    /// The end of the written log when the request was sent.
    written_before: u64,
    request: ClientRequest,
    is_repeat: bool,
    response: Response,
}

struct History {
    random: Random,
    broker: SimulatedBroker,
    clients: Vec<Client>,
    pending: JoinSet<Answered>,
    confirmations: Vec<Confirmation>,
    /// If not, settings change. A failed `async` write is lost for good, so no history has both.
    fails_writes: bool,
}

impl History {
    async fn start(seed: u64) -> History {
        let broker = SimulatedBroker::start().await;
        let mut clients = Vec::new();
        for level in Persistence::SELECTABLE {
            for mode in MODES {
                let topic = super::topic(&format!("/default/q{}", clients.len()));
                let promise = Promise { level, mode };
                broker.create_queue(&topic, promise).await;
                clients.push(Client {
                    topic,
                    promise,
                    revision: 0,
                    published: 0,
                    next: Vec::new(),
                    sent: Vec::new(),
                });
            }
        }
        History {
            random: Random(seed),
            broker,
            clients,
            pending: JoinSet::new(),
            confirmations: Vec::new(),
            fails_writes: seed % 2 == 1,
        }
    }

    async fn step(&mut self) {
        let disk = self.broker.disk.clone();
        let stall = self.random.chance(30).then(|| disk.stall.lock());
        let fails = self.fails_writes && self.random.chance(10);
        disk.fails_writes.store(fails, Ordering::SeqCst);
        for client in 0..self.clients.len() {
            let request = self.clients[client].new_request(&mut self.random);
            self.clients[client].sent.push(request);
            self.send(client, request, false);
        }
        self.collect_responses().await;
        self.repeat_requests().await;
        drop(stall);
        self.collect_responses().await;
        disk.fails_writes.store(false, Ordering::SeqCst);
        // A restart ends the second for which a topic refuses acks after a failed write.
        if fails || self.random.chance(8) {
            self.broker.restart().await;
            self.repeat_requests().await;
        }
        if !self.fails_writes && self.random.chance(30) {
            self.change_settings().await;
            self.repeat_requests().await;
        }
        match self.random.below(4) {
            0 => {}
            1 => self.broker.fill_write_buffer(),
            _ => self.broker.upload(),
        }
        self.collect_responses().await;
    }

    async fn repeat_requests(&mut self) {
        for client in 0..self.clients.len() {
            if let Some(request) = self.clients[client].repeated_request(&mut self.random) {
                self.send(client, request, true);
            }
        }
        self.collect_responses().await;
    }

    async fn change_settings(&mut self) {
        let client = self.random.below(self.clients.len());
        let client = &mut self.clients[client];
        let level = self.random.pick(&Persistence::SELECTABLE);
        client.promise = Promise { level, mode: self.random.pick(&MODES) };
        client.revision += 1;
        self.broker.configure(&client.topic, client.promise).await;
    }

    fn send(&mut self, client: usize, request: ClientRequest, is_repeat: bool) {
        let revision = self.clients[client].revision;
        let written_before = self.broker.log_ends().written;
        let response = request.send(self.broker.parts(), self.clients[client].topic.clone());
        self.pending.spawn(async move {
            let response = response.await;
            Answered { client, revision, written_before, request, is_repeat, response }
        });
    }

    async fn collect_responses(&mut self) {
        let mut responses = Vec::new();
        while let Ok(Some(answered)) =
            tokio::time::timeout(RESPONSE_WAIT, self.pending.join_next()).await
        {
            responses.push(answered.expect("a request does not panic"));
        }
        let ends = self.broker.log_ends();
        for answered in responses {
            let Answered { client, revision, written_before, request, is_repeat, response } =
                answered;
            let client = &mut self.clients[client];
            let Some(claim) = response else { continue };
            match claim {
                Claim::Leased(receipt) => {
                    let settlement = self.random.pick(&Settlement::ALL);
                    client.next.push(ClientRequest::Settle(receipt, settlement));
                }
                Claim::LeaseEnded(receipt)
                    if request == ClientRequest::Settle(receipt, Settlement::Park)
                        && !is_repeat =>
                {
                    client.next.push(ClientRequest::Resume(receipt.offset));
                }
                _ => {}
            }
            // A request that overlaps a change of the settings may follow either.
            if revision == client.revision
                && let Some(log_end) = client.promise.surviving_end(claim, ends)
            {
                self.confirmations.push(Confirmation {
                    topic: self.broker.queue(&client.topic),
                    promise: client.promise,
                    request: request.name(),
                    is_repeat,
                    claim,
                    written_before,
                    log_end,
                });
            }
        }
    }
}

impl History {
    /// Sends a request and uploads until it is answered. Returns what the response claims.
    async fn complete(&mut self, client: usize, request: ClientRequest) -> Claim {
        self.send(client, request, false);
        self.upload_until_answered().await;
        self.confirmations.last().expect("the request is confirmed").claim
    }

    async fn upload_until_answered(&mut self) {
        while !self.pending.is_empty() {
            self.broker.upload();
            self.collect_responses().await;
        }
    }
}

fn number_from_environment(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

#[tokio::test]
async fn what_is_confirmed_survives_the_failure_that_its_topic_promises_to_survive() {
    let first_seed = number_from_environment("DANUBE_TEST_SEED", 0);
    let histories = number_from_environment("DANUBE_TEST_ROUNDS", HISTORIES);
    let mut violations = BTreeSet::new();
    let mut confirmed = BTreeSet::new();
    for seed in first_seed..first_seed + histories {
        let mut history = History::start(seed).await;
        for _ in 0..STEPS {
            history.step().await;
        }
        confirmed.extend(history.confirmations.iter().map(|confirmation| confirmation.request));
        for broken in claims::find_broken(&history.broker, &history.confirmations) {
            if violations.insert(broken.to_string()) {
                println!("seed {seed}: {broken}: {:?}", broken.claim);
            }
        }
        history.broker.stop().await;
    }
    assert!(violations.is_empty(), "{} kinds of confirmations were taken back", violations.len());
    assert_eq!(confirmed, BTreeSet::from(ClientRequest::NAMES));
}

#[tokio::test]
async fn a_refused_resume_is_checked_against_the_log_before_the_next_park() {
    let mut history = History::start(0).await;
    let is_tier = |client: &Client| client.promise.level == Persistence::Tier;
    let client = history.clients.iter().rposition(is_tier).expect("every level has a topic");
    history.complete(client, ClientRequest::Publish { sequence: 1 }).await;
    let Claim::Leased(receipt) = history.complete(client, ClientRequest::Pull).await else {
        panic!("the task is not leased");
    };

    // The refusal waits for an upload, which also carries the park that follows it.
    for request in [
        ClientRequest::Publish { sequence: 2 },
        ClientRequest::Resume(receipt.offset),
        ClientRequest::Settle(receipt, Settlement::Park),
    ] {
        let written = history.broker.log_ends().written;
        history.send(client, request, false);
        history.collect_responses().await;
        while request.name() != "resume" && history.broker.log_ends().written == written {
            history.collect_responses().await;
        }
    }
    history.upload_until_answered().await;
    assert!(claims::find_broken(&history.broker, &history.confirmations).is_empty());

    // The same response to a request that was sent after the park would be wrong.
    let is_refusal = |each: &&mut Confirmation| each.claim == Claim::NotParked(receipt.offset);
    let refusal = history.confirmations.iter_mut().find(is_refusal).expect("it was refused");
    refusal.written_before = refusal.log_end;
    assert_eq!(claims::find_broken(&history.broker, &history.confirmations).len(), 1);
    history.broker.stop().await;
}
