//! Tests the work queue under many thread interleavings, with the shuttle scheduler.
//!
//! The queue's source is compiled here against shuttle's locks. Accepted items must be consumed
//! exactly once and in each caller's order, rejected items must be returned, and no thread may
//! block forever (shuttle fails the test on a deadlock).

#[path = "../src/shared/queue.rs"]
mod queue;

/// Replaces the store's `crate::sync` with shuttle's primitives.
mod sync {
    use std::ops::{Deref, DerefMut};
    use std::time::Duration;

    #[derive(Debug)]
    pub(crate) struct Mutex<T>(shuttle::sync::Mutex<T>);

    /// A lock guard. It is `None` only during a wait on a condition variable.
    pub(crate) struct Guard<'a, T>(Option<shuttle::sync::MutexGuard<'a, T>>);

    #[derive(Debug)]
    pub(crate) struct Condvar(shuttle::sync::Condvar);

    pub(crate) struct WaitResult;

    impl<T> Mutex<T> {
        pub(crate) fn new(value: T) -> Mutex<T> {
            Mutex(shuttle::sync::Mutex::new(value))
        }

        pub(crate) fn lock(&self) -> Guard<'_, T> {
            Guard(Some(self.0.lock().expect("the lock is not poisoned")))
        }
    }

    impl<T> Deref for Guard<'_, T> {
        type Target = T;

        fn deref(&self) -> &T {
            self.0.as_ref().expect("locked")
        }
    }

    impl<T> DerefMut for Guard<'_, T> {
        fn deref_mut(&mut self) -> &mut T {
            self.0.as_mut().expect("locked")
        }
    }

    impl Condvar {
        pub(crate) fn new() -> Condvar {
            Condvar(shuttle::sync::Condvar::new())
        }

        pub(crate) fn notify_one(&self) {
            self.0.notify_one();
        }

        pub(crate) fn notify_all(&self) {
            self.0.notify_all();
        }

        pub(crate) fn wait<T>(&self, guard: &mut Guard<'_, T>) {
            let locked = guard.0.take().expect("locked");
            guard.0 = Some(self.0.wait(locked).expect("the lock is not poisoned"));
        }

        /// Times out immediately, because shuttle does not model time.
        pub(crate) fn wait_for<T>(&self, _: &mut Guard<'_, T>, _: Duration) -> WaitResult {
            WaitResult
        }
    }

    impl WaitResult {
        pub(crate) fn timed_out(&self) -> bool {
            true
        }
    }
}

use queue::{Queue, Refused};
use shuttle::thread;
use std::sync::Arc;
use std::time::Duration;

/// Number of interleavings to try with each scheduler.
const INTERLEAVINGS: usize = 5_000;
const CALLERS: usize = 3;
const ITEMS_EACH: usize = 4;
/// A linger time that never elapses in real time.
const LINGER: Duration = Duration::from_secs(1_000_000);

fn check_interleavings(scenario: fn()) {
    shuttle::check_random(scenario, INTERLEAVINGS);
    shuttle::check_pct(scenario, INTERLEAVINGS, 3);
}

/// Pushes one caller's items and returns the accepted ones. The first two are pushed as a batch,
/// and every third item bypasses the limits.
fn push_items(queue: &Queue<(usize, usize)>, caller: usize) -> Vec<usize> {
    let together = queue.push_all((0..2).map(|at| ((caller, at), 1)));
    let check = |why: Refused| {
        assert!(why == Refused::Full || queue.is_closed(), "an open queue was reported as closed");
    };
    together.iter().for_each(|(why, _)| check(*why));
    let is_accepted = |&at: &usize| {
        if at < 2 {
            return !together.iter().any(|(_, returned)| *returned == (caller, at));
        }
        if at % 3 == 2 {
            return queue
                .push_always((caller, at))
                .map_err(|returned| assert_eq!(returned, (caller, at)))
                .is_ok();
        }
        let Err((why, returned)) = queue.push((caller, at), 1) else { return true };
        assert_eq!(returned, (caller, at), "the rejected item is returned");
        check(why);
        false
    };
    (0..ITEMS_EACH).filter(is_accepted).collect()
}

#[test]
fn accepted_items_are_consumed_once_and_in_order() {
    check_interleavings(|| {
        let queue = Arc::new(Queue::new(4, 3));
        let callers: Vec<_> = (0..CALLERS)
            .map(|caller| {
                let queue = queue.clone();
                thread::spawn(move || push_items(&queue, caller))
            })
            .collect();
        let closer = {
            let queue = queue.clone();
            thread::spawn(move || queue.close())
        };
        let mut done = vec![Vec::new(); CALLERS];
        while let Some(items) = queue.drain_with(2, LINGER) {
            assert!(!items.is_empty());
            for (caller, at) in items {
                done[caller].push(at);
            }
        }
        closer.join().expect("joins");
        for (caller, done) in callers.into_iter().zip(done) {
            assert_eq!(caller.join().expect("joins"), done);
        }
        assert_eq!(queue.load(), (0, 0));
    });
}

#[test]
fn wait_idle_returns_only_when_the_queue_is_drained() {
    check_interleavings(|| {
        let queue = Arc::new(Queue::new(9, 9));
        let writer = {
            let queue = queue.clone();
            thread::spawn(move || {
                let mut done = 0;
                while let Some(items) = queue.drain(1) {
                    done += items.len();
                }
                done
            })
        };
        for item in 0..3 {
            assert_eq!(queue.push(item, 1), Ok(()));
        }
        queue.wait_idle();
        assert_eq!(queue.load(), (0, 0));
        queue.close();
        queue.wait_idle();
        assert_eq!(writer.join().expect("joins"), 3);
    });
}

#[test]
fn quietly_pushed_items_are_consumed_after_the_requested_wake() {
    check_interleavings(|| {
        let queue = Arc::new(Queue::new(9, 9));
        let callers: Vec<_> = (0..CALLERS)
            .map(|caller| {
                let queue = queue.clone();
                thread::spawn(move || {
                    if queue.push_quietly(caller, 1).expect("the queue has capacity") {
                        queue.wake();
                    }
                })
            })
            .collect();
        let mut done = 0;
        while done < CALLERS {
            done += queue.drain(1).expect("the queue is open").len();
        }
        callers.into_iter().for_each(|caller| caller.join().expect("joins"));
    });
}
