//! Generates the operations of a history. The seed also selects the subscription's configuration,
//! the number of consumers and keys, and the fault rate.
//!
//! The final recovery phase removes only external obstacles, so it cannot hide an engine stall.

use crate::rng::Rng;
use crate::world::World;
use crate::{Failure, Mutant, Report};
use danube_core::delivery::{EngineConfig, EngineEvent};
use danube_core::task::QueuePolicy;
use danube_core::{
    Backoff, ConsumerId, FailurePolicy, Offset, PoisonPolicy, SubscriptionType, Tick, TopicName,
};

const KINDS: [SubscriptionType; 4] = [
    SubscriptionType::Exclusive,
    SubscriptionType::Failover,
    SubscriptionType::Shared,
    SubscriptionType::KeyShared,
];
const FILTERS: [&[&str]; 5] = [&[], &[], &["a*"], &["b?"], &["c0", "a1"]];

/// ID of the consumer that drains the backlog at the end of a history.
const FINAL_CONSUMER: u64 = 99;

/// The generator of one random history.
pub(crate) struct Workload {
    world: World,
    consumers: u64,
    keys: u64,
    /// Number of unfinished messages at which publishing pauses.
    backlog_max: usize,
    /// On average, one in this many operations is a fault, such as a restart or a seek. 0 disables
    /// faults.
    fault_one_in: u64,
}

impl Workload {
    pub fn new(seed: u64, mutant: Option<Mutant>) -> Workload {
        let mut rng = Rng::new(seed);
        let kind = *rng.pick(&KINDS);
        let window_max = 1 + rng.below(12) as u32;
        let config = EngineConfig {
            lookahead_max: 1 + rng.below(60) as u32,
            delayed_max: *rng.pick(&[2, 1_000]),
            body_bytes_max: *rng.pick(&[100, 400, 1_000, 100_000]),
            queue: QueuePolicy {
                lease_ms_max: 4_000,
                lease_total_ms_max: 9_000,
                ..QueuePolicy::default()
            }
            .into(),
            ..EngineConfig::new(kind, policy(&mut rng), window_max)
        };
        let consumers = 1 + rng.below(6);
        let keys = *rng.pick(&[1, 2, 6, 30]);
        let backlog_max = *rng.pick(&[5, 40, 200]);
        let fault_one_in = *rng.pick(&[0, 40, 200]);
        let prefetching: Vec<ConsumerId> = (1..=consumers)
            .chain([FINAL_CONSUMER])
            .filter(|_| rng.one_in(2))
            .map(ConsumerId)
            .collect();
        let mut world = World::new(seed, config, rng, mutant);
        world.prefetching.extend(prefetching);
        Workload { world, consumers, keys, backlog_max, fault_one_in }
    }

    pub fn play(mut self, operations: u32) -> Result<Report, Failure> {
        for _ in 0..operations {
            self.operate()?;
        }
        self.recover()?;
        Ok(self.world.report)
    }

    fn operate(&mut self) -> Result<(), Failure> {
        let world = &mut self.world;
        if self.fault_one_in > 0 && world.rng.one_in(self.fault_one_in) {
            return self.inject_fault();
        }
        let consumer = ConsumerId(1 + world.rng.below(self.consumers));
        match world.rng.below(100) {
            0..12 if world.model.unfinished.len() < self.backlog_max => {
                for _ in 0..=world.rng.below(6) {
                    let key = world.rng.below(self.keys) as u8;
                    let is_hole = world.rng.one_in(40);
                    world.publish((!is_hole).then_some(key))?;
                }
            }
            0..17 if !world.connections.contains_key(&consumer) => {
                let size = world.rng.below(9) as u32;
                world.open(consumer, size)?;
            }
            12..40 => {
                let count = world.rng.below(5) as usize;
                world.drain(consumer, count)?;
            }
            40..65 => self.settle()?,
            65..80 => {
                let fewer = world.rng.below(4);
                let succeeds = !world.rng.one_in(20);
                world.complete_fetch(fewer, succeeds)?;
            }
            80..86 => {
                let index = world.rng.below(4) as usize;
                let fewer = world.rng.below(2);
                let succeeds = !world.rng.one_in(10);
                world.complete_refetch(index, fewer, succeeds)?;
            }
            86..90 => {
                let succeeds = !world.rng.one_in(3);
                if let Some(offset) = world.dead_letters.first().copied() {
                    world.complete_dead_letter(offset, succeeds)?;
                }
            }
            _ => {
                let is_late = world.rng.one_in(5);
                let ms = world.rng.below(800);
                world.wait(ms, is_late)?;
            }
        }
        Ok(())
    }

    /// Acks, nacks or extends a random recent delivery, which may already be stale.
    fn settle(&mut self) -> Result<(), Failure> {
        let world = &mut self.world;
        if world.received.is_empty() {
            return Ok(());
        }
        let index = world.rng.below(world.received.len() as u64) as usize;
        let (offset, attempt_id) = world.received[index];
        let attempt = attempt_id.filter(|_| world.rng.one_in(2));
        let event = match world.rng.below(20) {
            0..13 => EngineEvent::Acked { offset, attempt },
            13..17 => {
                let delay_ms = world.rng.one_in(2).then_some(world.rng.below(2_000));
                EngineEvent::Nacked { offset, attempt, delay_ms, reason: Some("no".to_owned()) }
            }
            _ => {
                let by_ms = *world.rng.pick(&[0, 500, 3_000, u64::MAX]);
                EngineEvent::Extended { offset, attempt, by_ms }
            }
        };
        world.send(event)?;
        if world.rng.one_in(2) {
            world.received.remove(index);
        }
        Ok(())
    }

    fn inject_fault(&mut self) -> Result<(), Failure> {
        let world = &mut self.world;
        let consumer = ConsumerId(1 + world.rng.below(self.consumers));
        match world.rng.below(12) {
            0 => {
                let lost = world.rng.below(5) as usize;
                world.restart(lost);
            }
            1 => {
                let to = Offset(world.rng.below(world.model.tail().0 + 3));
                world.seek(to)?;
            }
            2 => {
                let policy = policy(&mut world.rng);
                world.send(EngineEvent::PolicyChanged(policy))?;
            }
            3 => {
                let window_max = world.rng.below(12) as u32;
                world.send(EngineEvent::WindowChanged(window_max))?;
            }
            4 => {
                let ms = world.rng.below(100_000);
                world.wait(ms, true)?;
            }
            5 => {
                let filters = *world.rng.pick(&FILTERS);
                let key_filters = filters.iter().map(|f| (*f).to_owned()).collect();
                world.send(EngineEvent::Attached { consumer, key_filters })?;
            }
            6 => {
                world.connections.remove(&consumer);
                world.send(EngineEvent::Detached { consumer })?;
            }
            7 => {
                let size = world.rng.below(9) as u32;
                world.open(consumer, size)?;
            }
            8 => {
                let offset = Offset(world.rng.next_u64() >> world.rng.below(64));
                world.send(EngineEvent::Acked { offset, attempt: None })?;
            }
            _ => {
                let clean = world.rng.one_in(2);
                world.close(consumer, clean)?;
            }
        }
        Ok(())
    }

    /// Stops injecting faults and drains the backlog with one well-behaved consumer.
    fn recover(&mut self) -> Result<(), Failure> {
        for id in 1..=self.consumers {
            let consumer = ConsumerId(id);
            self.world.connections.remove(&consumer);
            self.world.send(EngineEvent::Detached { consumer })?;
        }
        let world = &mut self.world;
        let consumer = ConsumerId(FINAL_CONSUMER);
        world.open(consumer, 8)?;
        for _ in 0..4 * world.model.unfinished.len() + 100 {
            if world.model.unfinished.is_empty() {
                break;
            }
            world.complete_fetch(0, true)?;
            while !world.reads.is_empty() {
                world.complete_refetch(0, 0, true)?;
            }
            while let Some(offset) = world.dead_letters.first().copied() {
                world.complete_dead_letter(offset, true)?;
            }
            world.drain(consumer, 8)?;
            let held: Vec<u64> = world.model.in_flight.keys().copied().collect();
            for offset in held {
                world.send(EngineEvent::Acked { offset: Offset(offset), attempt: None })?;
            }
            let blocked = world.model.progress.failures().find(|(_, attempts)| attempts.blocked);
            if let Some((offset, _)) = blocked {
                world.send(EngineEvent::Acked { offset, attempt: None })?;
            }
            let Tick(now) = world.now;
            if let Some(Tick(at)) = world.engine.next_deadline() {
                world.wait(at.saturating_sub(now), false)?;
            }
        }
        world.check_final_state()
    }
}

fn policy(rng: &mut Rng) -> FailurePolicy {
    FailurePolicy {
        max_redelivery_count: rng.below(4) as u32,
        ack_timeout_ms: *rng.pick(&[300, 2_000, 5_000]),
        base_redelivery_delay_ms: *rng.pick(&[0, 100, 400]),
        max_redelivery_delay_ms: 1_000,
        backoff_strategy: *rng.pick(&[Backoff::Fixed, Backoff::Exponential]),
        dead_letter_topic: Some(TopicName::parse("/default/t-dlq").expect("a valid topic name")),
        poison_policy: *rng.pick(&[
            PoisonPolicy::Block,
            PoisonPolicy::DeadLetter,
            PoisonPolicy::Drop,
        ]),
    }
}
