//! A simulated clock that several Tokio runtimes share, for tests of whole clusters.
//!
//! Each Raft node has a runtime of its own, and a paused Tokio clock covers only one runtime. Here
//! each runtime's clock advances by one step, and then waits until all others have done the same.
//! A paused clock advances only while its runtime is idle and has no blocking task, so a thread
//! that gets no CPU, or a slow fsync, stops the time for all nodes instead of causing an election.

use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, advance, pause, sleep_until};

/// How far the clocks may differ. A message between two runtimes can take about this long.
const STEP: Duration = Duration::from_millis(10);
/// How far the simulated time starts ahead of the real time. A runtime's clock begins at the real
/// time, and can only be moved forward.
const HEAD_START: Duration = Duration::from_hours(24);

#[derive(Debug)]
struct Round {
    /// The time up to which the members may advance.
    end: Instant,
    members: usize,
    /// The number of members that have reached `end`.
    arrived: usize,
}

impl Round {
    /// Begins the next round if all members have arrived, and returns whether it did.
    fn finish_if_complete(&mut self) -> bool {
        let is_complete = self.arrived >= self.members;
        if is_complete {
            self.end += STEP;
            self.arrived = 0;
        }
        is_complete
    }
}

#[derive(Debug, Clone)]
pub(crate) struct LockstepClock(watch::Sender<Round>);

impl LockstepClock {
    /// Creates a clock, and makes the current runtime follow it.
    pub(crate) async fn start() -> LockstepClock {
        let round = Round { end: Instant::now() + HEAD_START, members: 0, arrived: 0 };
        let clock = LockstepClock(watch::Sender::new(round));
        clock.add_member().follow().await;
        clock
    }

    /// Adds a member. The time stands still until it follows the clock or is dropped.
    pub(crate) fn add_member(&self) -> Arc<ClockMember> {
        self.0.send_modify(|round| round.members += 1);
        Arc::new(ClockMember(self.0.clone()))
    }
}

/// The membership of one runtime in a [`LockstepClock`].
#[derive(Debug)]
pub(crate) struct ClockMember(watch::Sender<Round>);

impl ClockMember {
    /// Makes the current runtime, which must have one thread, follow the clock until it is dropped.
    pub(crate) async fn follow(self: Arc<Self>) {
        pause();
        let now = self.0.borrow().end - STEP;
        advance(now - Instant::now()).await;
        tokio::spawn(async move {
            loop {
                self.step().await;
            }
        });
    }

    async fn step(&self) {
        let mut rounds = self.0.subscribe();
        let end = rounds.borrow().end;
        sleep_until(end).await;
        let _arrival = Arrival::new(&self.0, end);
        if rounds.borrow().end == end {
            // A blocking task keeps this runtime's clock from advancing during the wait.
            let (_hold, released) = std::sync::mpsc::sync_channel::<()>(0);
            tokio::task::spawn_blocking(move || released.recv());
            let _ = rounds.wait_for(|round| round.end > end).await;
        }
    }
}

impl Drop for ClockMember {
    fn drop(&mut self) {
        self.0.send_if_modified(|round| {
            round.members -= 1;
            round.finish_if_complete()
        });
    }
}

/// Counts a member as arrived. A runtime that shuts down before the round ends takes that back.
struct Arrival<'a> {
    rounds: &'a watch::Sender<Round>,
    end: Instant,
}

impl<'a> Arrival<'a> {
    fn new(rounds: &'a watch::Sender<Round>, end: Instant) -> Arrival<'a> {
        rounds.send_if_modified(|round| {
            round.arrived += 1;
            round.finish_if_complete()
        });
        Arrival { rounds, end }
    }
}

impl Drop for Arrival<'_> {
    fn drop(&mut self) {
        self.rounds.send_if_modified(|round| {
            if round.end == self.end {
                round.arrived -= 1;
            }
            false
        });
    }
}
