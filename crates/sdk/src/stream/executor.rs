//! Runs the tasks of the client's HTTP/2 connections, and lets a caller run them on its own thread.
//!
//! A frame passes through two tasks: one takes it from the stream, and one writes it to the
//! socket. Waking the runtime's threads for them takes longer than their work. Each is therefore a
//! [`SharedTask`], which [`wake_here`] can poll in place of the runtime.
//!
//! Invariant: every wake-up of a task is followed by a poll, on the waking thread or the runtime.

use futures::future::BoxFuture;
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::cell::RefCell;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use tokio::runtime::Handle;
use tokio::task::coop::has_budget_remaining;

/// The number of polls after which [`wake_here`] leaves the remaining work to the runtime.
const CALLER_POLLS_MAX: usize = 8;

type WokenTasks = SmallVec<Arc<SharedTask>, 4>;

thread_local! {
    /// The tasks that [`wake_here`] has yet to poll, oldest first. `None` outside that function.
    static WOKEN: RefCell<Option<WokenTasks>> = const { RefCell::new(None) };
}

/// Spawns the tasks of a connection on the current runtime, as [`SharedTask`]s.
#[derive(Debug, Clone, Copy)]
pub(super) struct ConnectionExecutor;

impl hyper::rt::Executor<BoxFuture<'static, ()>> for ConnectionExecutor {
    fn execute(&self, future: BoxFuture<'static, ()>) {
        tokio::spawn(Spawned(Arc::new(SharedTask {
            future: Mutex::new(Some(future)),
            spawned: AtomicWaker::new(),
            runtime: Handle::current(),
        })));
    }
}

/// Wakes `waker`, and polls on this thread the connection tasks that this wakes, directly or
/// through each other. Never waits for a task that another thread is polling.
///
/// The caller must hold no lock of a stream, a producer or a consumer.
pub(super) fn wake_here(waker: Waker) {
    let Some(scope) = CallerScope::enter() else { return waker.wake() };
    waker.wake();
    for _ in 0..CALLER_POLLS_MAX {
        let Some(task) = scope.next_woken() else { break };
        task.poll_here();
    }
}

/// A guard that collects the connection tasks that this thread wakes. Dropping it passes the
/// unpolled ones to the runtime.
struct CallerScope;

impl CallerScope {
    /// Starts to collect the tasks that this thread wakes. Returns `None` if the thread does so
    /// already, or is exiting.
    fn enter() -> Option<CallerScope> {
        let entered = WOKEN.try_with(|woken| {
            let mut woken = woken.borrow_mut();
            if woken.is_some() {
                return None;
            }
            *woken = Some(WokenTasks::new());
            Some(CallerScope)
        });
        entered.ok().flatten()
    }

    fn next_woken(&self) -> Option<Arc<SharedTask>> {
        WOKEN.with_borrow_mut(|woken| {
            woken.as_mut().filter(|tasks| !tasks.is_empty()).map(|tasks| tasks.remove(0))
        })
    }
}

impl Drop for CallerScope {
    fn drop(&mut self) {
        WOKEN.take().into_iter().flatten().for_each(|task| task.spawned.wake());
    }
}

/// A future that its runtime or a caller may poll. It is its own waker.
struct SharedTask {
    /// `None` once the future has ended, or its runtime has dropped it.
    future: Mutex<Option<BoxFuture<'static, ()>>>,
    /// Wakes the task on the runtime.
    spawned: AtomicWaker,
    runtime: Handle,
}

impl SharedTask {
    fn poll_here(self: &Arc<SharedTask>) {
        let Some(mut future) = self.future.try_lock() else { return self.spawned.wake() };
        // Enter the connection's own runtime, which the future needs for its timers. The calling
        // thread may be in another runtime or in none.
        let _runtime = self.runtime.enter();
        // The poll spends the caller's cooperative budget. Once that is used up, tokio leaves the
        // wake-up to the caller's runtime, which drops it if its `block_on` returns first.
        if self.poll(&mut future).is_ready() || !has_budget_remaining() {
            self.spawned.wake();
        }
    }

    fn poll(self: &Arc<SharedTask>, slot: &mut Option<BoxFuture<'static, ()>>) -> Poll<()> {
        // Take the future out of its slot, so that it is not polled again after a panic.
        let Some(mut future) = slot.take() else { return Poll::Ready(()) };
        let waker = Waker::from(Arc::clone(self));
        let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
        if polled.is_pending() {
            *slot = Some(future);
        }
        polled
    }
}

impl Wake for SharedTask {
    fn wake(self: Arc<SharedTask>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<SharedTask>) {
        let is_collected = WOKEN.try_with(|woken| {
            let Some(tasks) = &mut *woken.borrow_mut() else { return false };
            if !tasks.iter().any(|task| Arc::ptr_eq(task, self)) {
                tasks.push(Arc::clone(self));
            }
            true
        });
        if is_collected != Ok(true) {
            self.spawned.wake();
        }
    }
}

/// The runtime's side of a [`SharedTask`].
struct Spawned(Arc<SharedTask>);

impl Future for Spawned {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.0.spawned.register(context.waker());
        self.0.poll(&mut self.0.future.lock())
    }
}

impl Drop for Spawned {
    /// Drops the future, which its own wakers would otherwise keep alive.
    fn drop(&mut self) {
        let future = self.0.future.lock().take();
        drop(future);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::rt::Executor;
    use std::future::poll_fn;
    use std::pin::pin;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;
    use tokio::runtime::{Builder, Runtime};
    use tokio::task::coop::consume_budget;

    /// What a test sees of a task.
    #[derive(Default)]
    struct Probe {
        polls: AtomicUsize,
        waker: Mutex<Option<Waker>>,
    }

    impl Probe {
        fn polls(&self) -> usize {
            self.polls.load(Ordering::SeqCst)
        }

        fn waker(&self) -> Waker {
            self.waker.lock().clone().unwrap()
        }
    }

    /// Returns a runtime that runs only during [`run`].
    fn runtime() -> Runtime {
        Builder::new_current_thread().enable_time().build().unwrap()
    }

    fn run(runtime: &Runtime) {
        runtime.block_on(runtime.spawn(tokio::task::yield_now())).unwrap();
    }

    /// Spawns a task and lets the runtime poll it once. `act` gets the number of each later poll.
    fn spawn(
        runtime: &Runtime,
        mut act: impl FnMut(usize, &Waker) -> Poll<()> + Send + 'static,
    ) -> Arc<Probe> {
        let probe = Arc::<Probe>::default();
        let seen = Arc::clone(&probe);
        let future = poll_fn(move |context| {
            *seen.waker.lock() = Some(context.waker().clone());
            match seen.polls.fetch_add(1, Ordering::SeqCst) {
                0 => Poll::Pending,
                number => act(number, context.waker()),
            }
        });
        runtime.block_on(async { ConnectionExecutor.execute(Box::pin(future)) });
        run(runtime);
        probe
    }

    #[test]
    fn a_caller_outside_the_runtime_polls_the_tasks_that_wake_each_other() {
        let runtime = runtime();
        let second = spawn(&runtime, |_, _| {
            drop(tokio::time::sleep(Duration::ZERO));
            Poll::Ready(())
        });
        let next = second.waker();
        let first = spawn(&runtime, move |_, _| {
            next.wake_by_ref();
            Poll::Pending
        });
        wake_here(first.waker());
        assert_eq!((first.polls(), second.polls()), (2, 2));
        run(&runtime);
        assert_eq!((first.polls(), runtime.metrics().num_alive_tasks()), (2, 1));

        first.waker().wake();
        assert_eq!(first.polls(), 2, "an ordinary wake-up goes to the runtime");
        run(&runtime);
        assert_eq!(first.polls(), 3);
        drop(runtime);
        assert_eq!(Arc::strong_count(&first), 1, "the future is dropped with its runtime");
        wake_here(first.waker());
    }

    #[test]
    fn the_runtime_continues_a_task_that_keeps_yielding() {
        let runtime = runtime();
        let task = spawn(&runtime, |number, waker| {
            if number <= CALLER_POLLS_MAX {
                waker.wake_by_ref();
            }
            Poll::Pending
        });
        wake_here(task.waker());
        assert_eq!(task.polls(), 1 + CALLER_POLLS_MAX);
        run(&runtime);
        assert_eq!(task.polls(), 2 + CALLER_POLLS_MAX);
    }

    #[test]
    fn the_runtime_continues_a_task_for_which_the_caller_has_no_budget() {
        let callers_runtime = runtime();
        let runtime = runtime();
        let task = spawn(&runtime, |_, waker| {
            let work = pin!(consume_budget());
            work.poll(&mut Context::from_waker(waker))
        });
        callers_runtime.block_on(async {
            while has_budget_remaining() {
                consume_budget().await;
            }
            wake_here(task.waker());
        });
        assert_eq!(task.polls(), 2);
        run(&runtime);
        assert_eq!(task.polls(), 3);
    }

    #[test]
    fn a_task_that_is_being_polled_is_polled_again_by_the_runtime() {
        let runtime = runtime();
        let task = spawn(&runtime, |number, waker| {
            if number == 1 {
                let waker = waker.clone();
                std::thread::spawn(move || wake_here(waker)).join().unwrap();
            }
            Poll::Pending
        });
        wake_here(task.waker());
        assert_eq!(task.polls(), 2);
        run(&runtime);
        assert_eq!(task.polls(), 3);
    }
}
