//! Runs tasks on one thread in simulated time. A task can only sleep, so the order of all steps
//! follows from the durations that the seed chooses.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

/// Stops or pauses all tasks of one process.
#[derive(Debug, Default)]
pub(super) struct Lifeline {
    pub is_killed: Cell<bool>,
    pub paused_until: Cell<u64>,
}

/// Number of milliseconds after which the timer wheel wraps around.
const WHEEL_SLOTS: u64 = 1_024;

struct Task {
    wake_at: u64,
    future: Pin<Box<dyn Future<Output = ()>>>,
    lifeline: Option<Rc<Lifeline>>,
}

pub(super) struct Scheduler {
    /// Simulated time in milliseconds.
    now: Cell<u64>,
    /// When the task that is being polled wants to continue.
    wake_at: Cell<u64>,
    /// Tasks by the time at which they continue, modulo the number of slots.
    wheel: RefCell<Vec<VecDeque<Task>>>,
}

impl Scheduler {
    pub fn new() -> Scheduler {
        let wheel = (0..WHEEL_SLOTS).map(|_| VecDeque::new()).collect();
        Scheduler { now: Cell::new(0), wake_at: Cell::new(0), wheel: RefCell::new(wheel) }
    }

    pub fn now(&self) -> u64 {
        self.now.get()
    }

    pub fn spawn(&self, lifeline: Option<Rc<Lifeline>>, task: impl Future<Output = ()> + 'static) {
        self.enqueue(self.now(), Task { wake_at: 0, future: Box::pin(task), lifeline });
    }

    pub async fn sleep(&self, ms: u64) {
        let mut until = Some(self.now() + ms);
        poll_fn(|_| match until.take() {
            Some(until) => {
                self.wake_at.set(until);
                Poll::Pending
            }
            None => Poll::Ready(()),
        })
        .await;
    }

    /// Runs the next task until it sleeps or ends.
    pub fn step(&self) {
        let mut task = self.next_task();
        let at = self.now();
        match task.lifeline.as_deref() {
            Some(process) if process.is_killed.get() => {}
            Some(process) if process.paused_until.get() > at => {
                // The pause may be cut short. The order in which the tasks continue varies.
                let until = process.paused_until.get().min(at + WHEEL_SLOTS) + at % 7;
                self.enqueue(until, task);
            }
            _ => {
                if task.future.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
                    self.enqueue(self.wake_at.get(), task);
                }
            }
        }
    }

    /// Drops all tasks, which hold references to the world.
    pub fn clear(&self) {
        drop(self.wheel.take());
    }

    fn enqueue(&self, wake_at: u64, task: Task) {
        self.wheel.borrow_mut()[(wake_at % WHEEL_SLOTS) as usize]
            .push_back(Task { wake_at, ..task });
    }

    /// Advances the time to the next task. There always is one, since heartbeats never end.
    fn next_task(&self) -> Task {
        let mut wheel = self.wheel.borrow_mut();
        let mut now = self.now();
        loop {
            let slot = &mut wheel[(now % WHEEL_SLOTS) as usize];
            let due = slot.iter().position(|task| task.wake_at == now);
            if let Some(task) = due.and_then(|index| slot.remove(index)) {
                self.now.set(now);
                return task;
            }
            now += 1;
        }
    }
}
