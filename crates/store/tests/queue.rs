//! The queue between threads under one order of events after the other.
//!
//! The queue's own source runs here with locks and threads that a scheduler switches between, at
//! random and where it hurts. Law: what was taken is worked off once, each caller's in its order; what was
//! not taken comes back; and nobody waits for ever (a scheduler that finds all threads waiting
//! fails the test).

#[path = "../src/shared/queue.rs"]
mod queue;

/// What the queue takes for `crate::sync` here.
mod sync {
    use std::ops::{Deref, DerefMut};
    use std::time::Duration;

    #[derive(Debug)]
    pub(crate) struct Mutex<T>(shuttle::sync::Mutex<T>);

    /// Empty only while its owner waits.
    pub(crate) struct Guard<'a, T>(Option<shuttle::sync::MutexGuard<'a, T>>);

    #[derive(Debug)]
    pub(crate) struct Condvar(shuttle::sync::Condvar);

    pub(crate) struct Waited;

    impl<T> Mutex<T> {
        pub(crate) fn new(value: T) -> Mutex<T> {
            Mutex(shuttle::sync::Mutex::new(value))
        }

        pub(crate) fn lock(&self) -> Guard<'_, T> {
            Guard(Some(self.0.lock().expect("nobody panics with it")))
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
            guard.0 = Some(self.0.wait(locked).expect("nobody panics with it"));
        }

        /// There is no time here: whoever waits for a while has waited.
        pub(crate) fn wait_for<T>(&self, _: &mut Guard<'_, T>, _: Duration) -> Waited {
            Waited
        }
    }

    impl Waited {
        pub(crate) fn timed_out(&self) -> bool {
            true
        }
    }
}

use queue::{Queue, Refused};
use shuttle::thread;
use std::sync::Arc;
use std::time::Duration;

/// Orders of events that are tried, each way.
const ORDERS: usize = 5_000;
const CALLERS: usize = 3;
const ITEMS_EACH: usize = 4;
/// Longer than a test; nobody waits for it.
const PATIENCE: Duration = Duration::from_secs(1_000_000);

fn try_orders(story: fn()) {
    shuttle::check_random(story, ORDERS);
    shuttle::check_pct(story, ORDERS, 3);
}

/// Pushes a caller's items, the first two together and every third past the bounds, and returns those that
/// were taken.
fn push_items(queue: &Queue<(usize, usize)>, caller: usize) -> Vec<usize> {
    let together = queue.push_all((0..2).map(|at| ((caller, at), 1)));
    let check = |why: Refused| {
        assert!(why == Refused::Full || queue.is_closed(), "only a closed queue says so");
    };
    together.iter().for_each(|(why, _)| check(*why));
    let is_taken = |&at: &usize| {
        if at < 2 {
            return !together.iter().any(|(_, back)| *back == (caller, at));
        }
        if at % 3 == 2 {
            return queue
                .push_always((caller, at))
                .map_err(|back| assert_eq!(back, (caller, at)))
                .is_ok();
        }
        let Err((why, back)) = queue.push((caller, at), 1) else { return true };
        assert_eq!(back, (caller, at), "it comes back");
        check(why);
        false
    };
    (0..ITEMS_EACH).filter(is_taken).collect()
}

#[test]
fn what_was_taken_is_worked_off_once_and_in_order() {
    try_orders(|| {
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
        while let Some(items) = queue.drain_with(2, PATIENCE) {
            assert!(!items.is_empty());
            for (caller, at) in items {
                done[caller].push(at);
            }
        }
        closer.join().expect("ends");
        for (caller, done) in callers.into_iter().zip(done) {
            assert_eq!(caller.join().expect("ends"), done);
        }
        assert_eq!(queue.load(), (0, 0));
    });
}

#[test]
fn whoever_waits_until_all_is_done_finds_it_done() {
    try_orders(|| {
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
        assert_eq!(writer.join().expect("ends"), 3);
    });
}

#[test]
fn what_is_pushed_quietly_is_worked_off_once_those_wake_who_were_told_to() {
    try_orders(|| {
        let queue = Arc::new(Queue::new(9, 9));
        let callers: Vec<_> = (0..CALLERS)
            .map(|caller| {
                let queue = queue.clone();
                thread::spawn(move || {
                    if queue.push_quietly(caller, 1).expect("there is room") {
                        queue.wake();
                    }
                })
            })
            .collect();
        let mut done = 0;
        while done < CALLERS {
            done += queue.drain(1).expect("nobody closes it").len();
        }
        callers.into_iter().for_each(|caller| caller.join().expect("ends"));
    });
}
