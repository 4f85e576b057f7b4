//! Runs scripted scenarios against the delivery engine and records a trace of its effects.
//!
//! The first line of a script has the subscription type, the policy
//! `max,timeout,base,max_delay,poison`, and the options `window=N`, `lookahead=N`, `delayed=N`,
//! `lease=MS`, `total=MS`, `bytes=N` (each message has 100), `ordered`, `audit`, `sqs`, and `all`
//! (also trace `Delivered` and `Delayed` records). The other lines are commands:
//! - `join a [room=N] [filters=x*,y]`: subscribe and open a stream with a send queue of N messages;
//!   without `room`, the queue drains automatically. With `silent` or `reports`, the consumer has a
//!   buffer, and with `upstream` it is an upstream client
//! - `attach`, `open`, `drain a N`, `kill a`, `close a` (graceful), `detach a`
//! - `publish k1 k2*3`: publish one message per key; `@MS` or `k@MS` is due then, and `excluded` is
//!   filtered. One whose key begins with `moved` waits for another partition until `caught-up 0..2`
//! - `gap N`: add offsets that are missing from the log; `promised N`: also report them to the
//!   engine
//! - `ack 0 3..5`, `nack 0 [delay=ms] [reason]`, `extend 0 MS`
//! - `claim a 0#1 ack|nack|start|extend=MS [epoch=N]`: respond with an attempt id, as the native
//!   protocol does
//! - `dead ok 0`, `dead fail 0 reason`: complete a dead-letter copy
//! - `+30s`, `+500ms`: advance the clock and fire timers; `sleep MS`: advance it without firing
//!   them
//! - `seek N`, `purge N`, `policy ...`, `window N`, `park 0`, `resume 0`, `unblock 0`,
//!   `order on|off`, `reorders`, `withdraw`, `behind a`
//! - `limit`, `limit-far`, `unlimit`: the namespace exceeds its share of memory, by far, or not
//! - `skip 0`, `dead-letter 0`: an operator's commands
//! - `why`, `holdup`, `failing`, `stats`, `progress`: print diagnostics
//! - `hold`, `answer`: suspend and resume log reads; `unreadable`: fail the suspended fetch;
//!   `lost`: fail the first suspended refetch
//! - `forget N`: remove an offset from the log
//! - `restart`: start a new engine from the journal, without streams
//!
//! The trace shows deliveries as `a<-0#1` (consumer, offset, attempt), and also journal records,
//! dead letters and skipped messages. Effects caused by timers have a timestamp.

use super::super::records::{EndReason, EndedRange, OutcomeScope, TaskStep};
use super::super::*;
use crate::delivery::{ConsumerKind, Extension, RetryDelay, Settlement};
use crate::intent::PoisonPolicy;
use crate::lazy_box::SharedDefault;
use crate::name::{SubscriptionName, TopicName};
use crate::policy::Backoff;
use crate::task::TaskOptions;
use expect_test::Expect;
use std::collections::VecDeque;
use std::fmt::Write as _;
use std::ops::Range;
use std::sync::Arc;

pub(super) fn check(script: &str, expected: Expect) {
    expected.assert_eq(&run_script(script).trace);
}

pub(super) fn engine_after(script: &str) -> DeliveryEngine {
    run_script(script).subscription
}

fn run_script(script: &str) -> ScriptRunner {
    let mut lines = script.lines().map(str::trim).filter(|line| !line.is_empty());
    let mut runner = ScriptRunner::new(lines.next().expect("missing setup line"));
    for line in lines {
        for command in line.split(';') {
            runner.run(command.trim());
        }
    }
    runner
}

#[test]
fn plain_deliveries_allocate_no_optional_state() {
    let mut runner = ScriptRunner::new("shared 2,2000,100,500,drop");
    for command in ["join a", "publish k*3", "ack 1 0", "nack 2", "+1s", "ack 2"] {
        runner.run(command);
    }
    let engine = &mut runner.subscription;
    assert_eq!(engine.progress.cursor(), Offset(3));
    assert!(std::ptr::eq(engine.progress.tasks(), records::TaskRecords::shared_default()));
    assert!(engine.deferred.allocated_mut().is_none());
    assert!(engine.lineages.allocated_mut().is_none());
    assert!(!engine.late_receipts.ended_pulls().is_allocated());
    assert!(engine.failed_copies.allocated_mut().is_none());
    assert!(!engine.dedup_expiries.is_allocated());
    assert!(!engine.order.is_allocated() && !engine.blame.is_allocated());
}

struct ScriptRunner {
    subscription: DeliveryEngine,
    now: Tick,
    log: Vec<Option<Arc<str>>>,
    journal: Vec<ProgressStep>,
    /// For each consumer, whether it reads messages as soon as they are sent, without a `drain`
    /// command.
    eager: BTreeMap<ConsumerId, bool>,
    is_holding: bool,
    suspended_fetch: Option<(Offset, u32)>,
    /// Log reads for evicted messages that the script's `hold` command has left unanswered.
    suspended_refetches: VecDeque<(Offset, u32)>,
    /// The offset and ticket of every delivery to each consumer.
    queues: BTreeMap<ConsumerId, Vec<(Offset, u64)>>,
    shown: Vec<String>,
    shows_time: bool,
    /// Whether the trace includes `Delivered` and `Delayed` journal records.
    shows_all: bool,
    trace: String,
}

impl ScriptRunner {
    fn new(setup: &str) -> ScriptRunner {
        let config = config(setup);
        ScriptRunner {
            subscription: DeliveryEngine::new(config, Progress::at(Offset(0)), Offset(0)),
            now: Tick(0),
            log: Vec::new(),
            journal: Vec::new(),
            eager: BTreeMap::new(),
            is_holding: false,
            suspended_fetch: None,
            suspended_refetches: VecDeque::new(),
            queues: BTreeMap::new(),
            shown: Vec::new(),
            shows_time: false,
            shows_all: setup.contains(" all"),
            trace: String::new(),
        }
    }

    fn run(&mut self, command: &str) {
        let words: Vec<&str> = command.split_whitespace().collect();
        let (verb, rest) = words.split_first().expect("a command has a verb");
        match *verb {
            "join" => {
                self.attach(rest);
                let capacity = option(rest, "room=").map(|n| n.parse().expect("room"));
                let reports_starts = rest.contains(&"reports");
                if reports_starts || rest.contains(&"silent") {
                    let isolates_suspects = rest.contains(&"isolates");
                    let has_other_topics = rest.contains(&"spans");
                    let kind = ConsumerKind::Buffers {
                        reports_starts,
                        isolates_suspects,
                        has_other_topics,
                    };
                    self.open_buffered(consumer(rest[0]), capacity, kind);
                } else if rest.contains(&"upstream") {
                    self.open_buffered(consumer(rest[0]), capacity, ConsumerKind::ReadsAhead);
                } else {
                    self.open(consumer(rest[0]), capacity);
                }
            }
            "attach" => self.attach(rest),
            "open" => self.open(consumer(rest[0]), rest.get(1).map(|n| n.parse().expect("room"))),
            "drain" => self.step(EngineEvent::Drained {
                consumer: consumer(rest[0]),
                count: num(rest[1]) as u32,
            }),
            "kill" => self.step(EngineEvent::Closed { consumer: consumer(rest[0]), clean: false }),
            "close" => self.step(EngineEvent::Closed { consumer: consumer(rest[0]), clean: true }),
            "detach" => self.step(EngineEvent::Detached { consumer: consumer(rest[0]) }),
            "publish" => self.publish(rest),
            "gap" => {
                self.log.extend((0..num(rest[0])).map(|_| None));
                self.step(EngineEvent::Tail { next: Offset(self.log.len() as u64) });
            }
            "promised" => {
                let first = Offset(self.log.len() as u64);
                self.log.extend((0..num(rest[0])).map(|_| None));
                self.step(EngineEvent::Gap { first, end: Offset(self.log.len() as u64) });
            }
            "ack" => {
                for offset in rest.iter().flat_map(|word| range(word)) {
                    self.step(Settlement::ACK.event(Offset(offset), None));
                }
            }
            "nack" => self.nack(rest),
            // A response with an attempt id: `claim a 0#1 ack|nack|extend=MS`.
            "claim" => {
                let (offset, number) = rest[1].split_once('#').expect("offset#attempt");
                let offset = Offset(num(offset));
                let consumer = consumer(rest[0]);
                let number = num(number) as u32;
                let epoch =
                    option(rest, "epoch=").map_or(self.subscription.epoch(), |e| num(e) as u32);
                let attempt = Some(AttemptId { number, consumer, epoch });
                let outcome = self.step_with_outcome(match rest[2] {
                    "ack" => Settlement::ACK.event(offset, attempt),
                    "start" => Settlement::Extend(Extension::Standby { is_standby: false })
                        .event(offset, Some(AttemptId { number, consumer, epoch })),
                    "standby" => Settlement::Extend(Extension::Standby { is_standby: true })
                        .event(offset, attempt),
                    "reject" => Settlement::Nack {
                        delay: RetryDelay::AtLeast(None),
                        reason: None,
                        is_permanent: true,
                    }
                    .event(offset, Some(AttemptId { number, consumer, epoch })),
                    "nack" => Settlement::nack(None, None).event(offset, attempt),
                    what => {
                        let by_ms =
                            num(what.strip_prefix("extend=").expect("ack, nack or extend=MS"));
                        Settlement::Extend(Extension::By(by_ms)).event(offset, attempt)
                    }
                });
                self.shown.push(format!("{outcome:?}"));
            }
            "extend" => {
                let offset = Offset(num(rest[0]));
                let by_ms = num(rest[1]);
                let outcome = self.step_with_outcome(
                    Settlement::Extend(Extension::By(by_ms)).event(offset, None),
                );
                self.shown.push(format!("{outcome:?}"));
            }
            "lost" => {
                let (from, _) =
                    self.suspended_refetches.pop_front().expect("a refetch is suspended");
                self.step(EngineEvent::RefetchFailed { from });
            }
            "dead" => {
                let offset = Offset(num(rest[1]));
                self.step(match rest[0] {
                    "ok" => EngineEvent::DeadLettered { offset },
                    _ => EngineEvent::DeadLetterFailed { offset, reason: rest[2..].join(" ") },
                });
            }
            "seek" => self.step(EngineEvent::Seek { to: Offset(num(rest[0])) }),
            "purge" => self.step(EngineEvent::Purged { to: Offset(num(rest[0])) }),
            "policy" => self.step(EngineEvent::PolicyChanged(policy(rest[0]))),
            "window" => self.step(EngineEvent::WindowChanged(num(rest[0]) as u32)),
            "limit" => self.step(EngineEvent::StateLimitChanged(StateLimit::Slow)),
            "limit-far" => self.step(EngineEvent::StateLimitChanged(StateLimit::Stop)),
            "unlimit" => self.step(EngineEvent::StateLimitChanged(StateLimit::None)),
            "park" => {
                let offset = Offset(num(rest[0]));
                self.step(Settlement::Park(Box::default()).event(offset, None));
            }
            "resume" => {
                let offset = Offset(num(rest[0]));
                self.step(EngineEvent::Resumed { offset, answer: Arc::default() });
            }
            "unblock" => self.step(EngineEvent::Unblocked { offset: Offset(num(rest[0])) }),
            "skip" => self.step(EngineEvent::Skipped { offset: Offset(num(rest[0])) }),
            "stopping" => {
                self.step(EngineEvent::Stopping);
            }
            "dead-letter" => {
                self.step(EngineEvent::DeadLetterRequested { offset: Offset(num(rest[0])) });
            }
            "order" => self.step(EngineEvent::OrderChanged { is_ordered: rest[0] == "on" }),
            "reorders" => self.step(EngineEvent::Reorders),
            "withdraw" => {
                assert!(self.subscription.needs_withdrawal());
                self.step(EngineEvent::Withdrawn);
            }
            "behind" => self.step(EngineEvent::LeadWasBehind { consumer: consumer(rest[0]) }),
            "holdup" => {
                let topic = TopicName::parse("/default/t").expect("a good name");
                let name = SubscriptionName::parse("s").expect("a good name");
                let holdup = self.subscription.holdup();
                self.shown.extend(holdup.map(|holdup| holdup.explain(&topic, &name)));
            }
            "caught-up" => {
                let offsets = range(rest[0]).map(Offset).collect();
                self.step(EngineEvent::PartitionsCaughtUp { offsets });
            }
            "admits" => {
                let outcome = self.subscription.admits(self.now, consumer(rest[0]));
                self.shown.push(match outcome {
                    Ok(()) => "yes".to_owned(),
                    Err(refusal) => format!("no, {} holds it", name(refusal.holder)),
                });
            }
            "why" => self.shown.push(self.subscription.wait_reason(self.now).to_string()),
            "failing" => {
                self.shown.extend(self.subscription.failing(self.now, 3).iter().map(failing))
            }
            "stats" => self.shown.push(stats(&self.subscription.stats(self.now))),
            "progress" => {
                let no_tasks = format!(", tasks: {:?}", records::TaskRecords::default());
                self.shown
                    .push(format!("{:?}", self.subscription.progress()).replace(&no_tasks, ""));
            }
            "hold" => self.is_holding = true,
            "forget" => self.log[num(rest[0]) as usize] = None,
            "sleep" => self.now = self.now.after_ms(num(rest[0])),
            "answer" => {
                self.is_holding = false;
                self.complete_reads();
            }
            "unreadable" => {
                self.suspended_fetch = None;
                self.is_holding = false;
                self.step(EngineEvent::FetchFailed);
            }
            "restart" => self.restart(),
            verb => match verb.strip_prefix('+') {
                Some(span) => self.advance(span),
                None => panic!("unknown command `{verb}`"),
            },
        }
        let shown = std::mem::take(&mut self.shown).join(" ");
        let line = format!("{command:<22} | {shown}");
        writeln!(self.trace, "{}", line.trim_end()).expect("writing to a String cannot fail");
    }

    fn attach(&mut self, rest: &[&str]) {
        let filters = option(rest, "filters=");
        let key_filters =
            filters.map(|f| f.split(',').map(str::to_owned).collect()).unwrap_or_default();
        self.step(EngineEvent::Attached { consumer: consumer(rest[0]), key_filters });
    }

    fn open(&mut self, consumer: ConsumerId, capacity: Option<u32>) {
        self.eager.insert(consumer, capacity.is_none());
        self.step(EngineEvent::Opened {
            consumer,
            capacity: capacity.unwrap_or(1_000),
            kind: ConsumerKind::Unbuffered,
        });
    }

    fn open_buffered(&mut self, consumer: ConsumerId, capacity: Option<u32>, kind: ConsumerKind) {
        self.eager.insert(consumer, capacity.is_none());
        let opened = EngineEvent::Opened { consumer, capacity: capacity.unwrap_or(1_000), kind };
        let mut effects = Vec::new();
        self.subscription.step_all(self.now, [opened], drop, &mut effects);
        let mut events = VecDeque::new();
        effects.into_iter().for_each(|effect| self.perform(effect, &mut events));
        events.into_iter().for_each(|event| self.step(event));
        self.complete_reads();
    }

    fn publish(&mut self, keys: &[&str]) {
        for word in keys {
            let (key, times) = word.split_once('*').unwrap_or((word, "1"));
            self.log.extend((0..num(times)).map(|_| Some(Arc::from(key))));
        }
        self.step(EngineEvent::Tail { next: Offset(self.log.len() as u64) });
    }

    fn nack(&mut self, rest: &[&str]) {
        let delay_ms = option(rest, "delay=").map(num);
        let words: Vec<&str> =
            rest[1..].iter().copied().filter(|w| !w.starts_with("delay=")).collect();
        let reason = (!words.is_empty()).then(|| words.join(" "));
        for offset in range(rest[0]) {
            let offset = Offset(offset);
            let reason = reason.clone();
            self.step(Settlement::nack(delay_ms, reason).event(offset, None));
        }
    }

    fn restart(&mut self) {
        let mut progress = Progress::at(Offset(0));
        self.journal.iter().for_each(|step| progress.apply(step));
        assert_eq!(
            &progress,
            self.subscription.progress(),
            "the journal matches the engine's progress"
        );
        let config = self.subscription.config().clone();
        let tail = Offset(self.log.len() as u64);
        self.subscription = DeliveryEngine::new(config, progress, tail);
        self.suspended_fetch = None;
        self.suspended_refetches.clear();
    }

    /// Advances the clock and sends a deadline event at each time that the engine requests.
    fn advance(&mut self, span: &str) {
        let ms = match span.strip_suffix("ms") {
            Some(ms) => num(ms),
            None => num(span.strip_suffix('s').expect("a span has a unit")) * 1_000,
        };
        let end = self.now.after_ms(ms);
        self.shows_time = true;
        while let Some(at) = self.subscription.next_deadline().filter(|at| *at <= end) {
            self.now = self.now.max(at);
            self.subscription.set_clock(self.now, WallMs(self.now.0));
            self.step(EngineEvent::Deadline);
        }
        self.shows_time = false;
        self.now = end;
    }

    fn step(&mut self, event: EngineEvent) {
        self.step_with_outcome(event);
    }

    fn step_with_outcome(&mut self, event: EngineEvent) -> EventOutcome {
        let mut events = VecDeque::from([event]);
        let mut first = None;
        while let Some(event) = events.pop_front() {
            let mut effects = Vec::new();
            let outcome = self.subscription.step(self.now, event, &mut effects);
            first.get_or_insert(outcome);
            for effect in effects {
                self.perform(effect, &mut events);
            }
        }
        assert_eq!(self.subscription.stall(self.now), None);
        if !self.is_holding {
            self.complete_reads();
        }
        first.expect("there was an event")
    }

    fn perform(&mut self, effect: EngineEffect, events: &mut VecDeque<EngineEvent>) {
        let reason_suffix = |reason: &str| match reason {
            "" => String::new(),
            reason => format!("({reason})"),
        };
        let shown = match effect {
            EngineEffect::Fetch { from, max } => {
                assert_eq!(self.suspended_fetch.replace((from, max)), None, "one fetch at a time");
                return;
            }
            EngineEffect::Refetch { from, max } => {
                self.suspended_refetches.push_back((from, max));
                format!("read:{from}..{}", from.plus(max.into()))
            }
            EngineEffect::RecallBuffers => "recall".to_owned(),
            EngineEffect::Evict { offset } => format!("evict:{offset}"),
            EngineEffect::CancelQueued { consumer, ticket } => {
                let queue = self.queues.entry(consumer).or_default();
                let offset = queue.iter().find(|entry| entry.1 == ticket).expect("it is queued").0;
                format!("void:{}<-{offset}", name(consumer))
            }
            EngineEffect::Deliver { consumer, offset, attempt, ticket } => {
                self.queues.entry(consumer).or_default().push((offset, ticket));
                if self.eager[&consumer] {
                    events.push_back(EngineEvent::Drained { consumer, count: 1 });
                }
                let is_alone = self.subscription.is_alone_in_hand(consumer, offset);
                let alone = if is_alone { "(alone)" } else { "" };
                format!("{}<-{offset}#{attempt}{alone}", name(consumer))
            }
            EngineEffect::Record(step) => {
                self.journal.push(step.clone());
                match step {
                    ProgressStep::Finished { first, end } if first.next() == end => {
                        format!("done:{first}")
                    }
                    ProgressStep::Finished { first, end } => format!("done:{first}..{end}"),
                    ProgressStep::Failed { offset, attempt, blocked, reason } => {
                        let what = if blocked { "blocked" } else { "failed" };
                        format!("{what}:{offset}#{attempt}{}", reason_suffix(&reason))
                    }
                    ProgressStep::Moved { cursor } => format!("moved:{cursor}"),
                    ProgressStep::Task(step) => describe_task_step(&step),
                    // These records are implied by the rest of the trace.
                    ProgressStep::Delivered { .. } | ProgressStep::Delayed { .. }
                        if !self.shows_all =>
                    {
                        return;
                    }
                    ProgressStep::Delivered { offset, attempt } => {
                        format!("sent:{offset}#{attempt}")
                    }
                    ProgressStep::Delayed { offset, delay_ms } => {
                        format!("delay:{offset}={delay_ms}ms")
                    }
                }
            }
            EngineEffect::DeadLetter { offset, attempt, reason } => {
                format!("DLQ:{offset}#{attempt}{}", reason_suffix(&reason.unwrap_or_default()))
            }
            EngineEffect::Note(DeliveryNotice::Unmatched(offset)) => format!("unmatched:{offset}"),
            EngineEffect::Note(DeliveryNotice::Dropped(offset)) => format!("dropped:{offset}"),
            EngineEffect::Note(DeliveryNotice::Gap { first, end }) => format!("gap:{first}..{end}"),
            EngineEffect::Note(_)
            | EngineEffect::History(_)
            | EngineEffect::LeaseIsDurable { .. }
            | EngineEffect::Release { .. }
            | EngineEffect::Revoke { .. } => {
                return;
            }
        };
        let Tick(ms) = self.now;
        self.shown.push(if self.shows_time {
            format!("{}.{:03}s:{shown}", ms / 1_000, ms % 1_000)
        } else {
            shown
        });
    }

    fn complete_reads(&mut self) {
        if let Some((from, max)) = self.suspended_fetch.take() {
            let (items, next) = self.read(from, max);
            self.step(EngineEvent::Fetched { items, next });
        }
        while let Some((from, max)) = self.suspended_refetches.pop_front() {
            let (items, next) = self.read(from, max);
            self.step(EngineEvent::Refetched { from, items, next });
        }
    }

    fn read(&self, from: Offset, max: u32) -> (Vec<FetchedMessage>, Offset) {
        let end = Offset(from.0.saturating_add(u64::from(max)).min(self.log.len() as u64));
        let items = (from.0..end.0).filter_map(|offset| {
            let key = self.log[offset as usize].clone()?;
            let (key, deliver_at) = match key.split_once('@') {
                Some((name, ms)) => (Arc::from(name), Some(WallMs(num(ms)))),
                None => (key, None),
            };
            let task = TaskOptions {
                deliver_at,
                is_excluded: &*key == "excluded",
                awaits_partition: key.starts_with("moved"),
                ..Default::default()
            };
            let task = (task != TaskOptions::default()).then(|| Box::new(task));
            Some(FetchedMessage { offset: Offset(offset), key, len: 100, task })
        });
        (items.collect(), end)
    }
}

/// Formats a subscription's non-zero counters as `name=value` pairs.
fn stats(stats: &DeliveryStats) -> String {
    let counters = [
        ("backlog", stats.backlog),
        ("ready", stats.ready),
        ("queued", stats.queued),
        ("in_flight", stats.in_flight),
        ("waiting", stats.waiting_redelivery),
        ("blocked", stats.blocked),
        ("dead_lettering", stats.dead_lettering),
        ("consumers", stats.consumers),
        ("expected", stats.expected),
        ("attached", stats.attached),
    ];
    let shown = counters.iter().filter(|(_, value)| *value > 0);
    shown.map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
}

fn describe_task_step(step: &TaskStep) -> String {
    match step {
        TaskStep::Ended(offset, reason) => format!("ended:{offset}({reason:?})"),
        TaskStep::EndedRange(EndedRange { first, end, reason: EndReason::Discarded(reason) }) => {
            format!("discarded:{first}..{end}({reason:?})")
        }
        TaskStep::Scoped(scope) => describe_scope(*scope),
        _ => format!("{step:?}"),
    }
}

/// Describes the fields of `scope` that differ from their defaults.
fn describe_scope(scope: OutcomeScope) -> String {
    let OutcomeScope { known_from, purged_to, lowest_seek, has_workers } = scope;
    let fields = [
        (known_from > Offset(0)).then(|| format!("known={known_from}")),
        (purged_to > Offset(0)).then(|| format!("purged={purged_to}")),
        lowest_seek.map(|to| format!("seek={to}")),
        has_workers.then(|| "workers".to_owned()),
    ];
    format!("scope({})", fields.into_iter().flatten().collect::<Vec<_>>().join(","))
}

pub(super) fn config(setup: &str) -> EngineConfig {
    let words: Vec<&str> = setup.split_whitespace().collect();
    let kind = match words[0] {
        "exclusive" => SubscriptionType::Exclusive,
        "shared" => SubscriptionType::Shared,
        "failover" => SubscriptionType::Failover,
        "keyshared" => SubscriptionType::KeyShared,
        kind => panic!("unknown subscription type `{kind}`"),
    };
    let limit = |name: &str| option(&words, name).map_or(100, |n| num(n) as u32);
    let policy = policy(words.get(1).copied().unwrap_or("5,30000,1000,60000,block"));
    let mut queue = QueuePolicy::default();
    queue.lease_ms_max = option(&words, "lease=").map_or(queue.lease_ms_max, num);
    queue.lease_total_ms_max = option(&words, "total=").map_or(queue.lease_total_ms_max, num);
    EngineConfig {
        lookahead_max: limit("lookahead="),
        delayed_max: option(&words, "delayed=").map_or(DELAYED_MAX, |n| num(n) as u32),
        body_bytes_max: option(&words, "bytes=").map_or(BODY_BYTES_MAX, num),
        queue: Arc::new(queue),
        is_ordered: words.contains(&"ordered"),
        is_audit_log: words.contains(&"audit"),
        is_sqs: words.contains(&"sqs"),
        ..EngineConfig::new(kind, policy, limit("window="))
    }
}

fn policy(text: &str) -> FailurePolicy {
    let words: Vec<&str> = text.split(',').collect();
    let poison_policy = match words[4] {
        "block" => PoisonPolicy::Block,
        "drop" => PoisonPolicy::Drop,
        "dlq" => PoisonPolicy::DeadLetter,
        poison => panic!("unknown poison policy `{poison}`"),
    };
    FailurePolicy {
        max_redelivery_count: num(words[0]) as u32,
        ack_timeout_ms: num(words[1]),
        base_redelivery_delay_ms: num(words[2]),
        max_redelivery_delay_ms: num(words[3]),
        backoff_strategy: Backoff::Exponential,
        dead_letter_topic: Some(TopicName::parse("/default/t-dlq").expect("a good name")),
        poison_policy,
    }
}

fn consumer(word: &str) -> ConsumerId {
    let letter = word.as_bytes()[0];
    ConsumerId(u64::from(letter - b'a' + 1))
}

fn name(consumer: ConsumerId) -> char {
    char::from(b'a' + consumer.0 as u8 - 1)
}

fn num(word: &str) -> u64 {
    word.parse().unwrap_or_else(|_| panic!("`{word}` is not a number"))
}

fn range(word: &str) -> Range<u64> {
    match word.split_once("..") {
        Some((first, end)) => num(first)..num(end),
        None => num(word)..num(word) + 1,
    }
}

fn option<'a>(words: &[&'a str], name: &str) -> Option<&'a str> {
    words.iter().find_map(|word| word.strip_prefix(name))
}

fn failing(failing: &FailingMessage) -> String {
    let FailingMessage { offset, key, attempts, reason, blocked, for_ms, in_ms } = failing;
    let held = match (blocked, for_ms, in_ms) {
        (true, for_ms, _) => format!("blocks for {for_ms:?}"),
        (false, _, Some(in_ms)) => format!("again in {in_ms}"),
        (false, _, None) => "under way".to_owned(),
    };
    format!("{offset}#{attempts}({}: {reason}) {held}", key.as_deref().unwrap_or("-"))
}
