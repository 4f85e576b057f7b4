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
use test_limit as _;

/// Number of interleavings to try with each scheduler.
/// `DANUBE_TEST_INTERLEAVINGS` overrides it.
const INTERLEAVINGS: usize = 1_000;
const CALLERS: usize = 3;
const ITEMS_EACH: usize = 4;
/// A linger time that never elapses in real time.
const LINGER: Duration = Duration::from_secs(1_000_000);

fn check_interleavings(scenario: fn()) {
    #[expect(clippy::disallowed_methods, reason = "a setting of the test, not of the log")]
    let count = std::env::var("DANUBE_TEST_INTERLEAVINGS")
        .map_or(INTERLEAVINGS, |text| text.parse().expect("a number"));
    shuttle::check_random(scenario, count);
    shuttle::check_pct(scenario, count, 3);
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
        if at % 3 == 2 && caller == 0 {
            return queue
                .push_all_always(vec![(caller, at)])
                .map_err(|returned| assert_eq!(returned, [(caller, at)]))
                .is_ok();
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

/// Callers process their own lone items, while another thread closes the queue if `closes` is set.
fn lend_the_workers_role(closes: bool) {
    let queue = Arc::new(Queue::new(9, 9));
    let done = Arc::new(shuttle::sync::Mutex::new(Vec::new()));
    let process = {
        let done = done.clone();
        move |item: (usize, usize)| {
            let mut done = done.try_lock().expect("only one thread has the worker's role");
            thread::yield_now();
            done.push(item);
        }
    };
    let worker = {
        let queue = queue.clone();
        let done = done.clone();
        let process = process.clone();
        thread::spawn(move || {
            while let Some(items) = queue.drain(1) {
                items.into_iter().for_each(&process);
            }
            done.try_lock().expect("no loan outlasts the worker").clone()
        })
    };
    queue.wait_idle();
    let spawn_caller = |caller| {
        let queue = queue.clone();
        let process = process.clone();
        thread::spawn(move || {
            let mut accepted = Vec::new();
            for item in [(caller, 0), (caller, 1)] {
                let Ok(ticket) = queue.push_lone(item, 1) else { break };
                accepted.push(item);
                let Some(ticket) = ticket else { continue };
                match queue.take_lone(ticket) {
                    Some((taken, _loan)) => {
                        assert_eq!(taken, item);
                        process(taken);
                    }
                    None => queue.wake(),
                }
                assert!(!queue.is_lone(ticket));
            }
            accepted
        })
    };
    let callers: Vec<_> = (0..CALLERS).map(spawn_caller).collect();
    if closes {
        queue.close();
        queue.wait_idle();
    }
    let accepted: Vec<_> =
        callers.into_iter().flat_map(|caller| caller.join().expect("joins")).collect();
    queue.wait_idle();
    queue.close();
    let mut done = worker.join().expect("joins");
    done.sort_by_key(|(caller, _)| *caller);
    assert_eq!((done, queue.load()), (accepted, (0, 0)));
}

#[test]
fn lone_items_are_processed_once_in_order_and_by_one_thread_at_a_time() {
    check_interleavings(|| lend_the_workers_role(false));
}

#[test]
fn the_worker_of_a_closed_queue_exits_only_after_a_loan() {
    check_interleavings(|| lend_the_workers_role(true));
}

#[test]
fn wait_idle_waits_for_a_loan() {
    check_interleavings(|| {
        let queue = Arc::new(Queue::new(9, 9));
        let drained = queue.clone();
        let watched = queue.clone();
        let worker = thread::spawn(move || drained.drain(1));
        queue.wait_idle();
        let ticket = queue.push_lone(1, 1).expect("has capacity").expect("the worker sleeps");
        let closer = thread::spawn(move || {
            watched.wait_idle();
            watched.close();
        });
        let loan = queue.take_lone(ticket).expect("is lone");
        assert!(!queue.is_closed());
        drop(loan);
        closer.join().expect("joins");
        assert_eq!(worker.join().expect("joins"), None);
    });
}

#[test]
fn items_that_are_put_back_keep_their_order() {
    check_interleavings(|| {
        let queue = Arc::new(Queue::new(9, 9));
        let pushed = queue.clone();
        let caller = thread::spawn(move || (0..5).all(|item| pushed.push(item, 1).is_ok()));
        let mut done = Vec::new();
        while done.len() < 5 {
            done.extend(queue.drain(1).expect("the queue is open"));
            let more = queue.take_if_all(2, |item| *item != 4);
            assert!(more.len() <= 2 && !more.contains(&4));
            queue.put_back(more, |_| 1);
        }
        assert!(caller.join().expect("joins"));
        assert_eq!((done, queue.load()), (vec![0, 1, 2, 3, 4], (0, 0)));
    });
}
