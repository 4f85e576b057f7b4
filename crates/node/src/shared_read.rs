//! Lets concurrent callers share one linearizable read of the catalog.

use danube_core::Fault;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use tokio::sync::Mutex;

/// Runs one read at a time.
///
/// Invariant: a caller gets the result of a read that began after its call, never an earlier one.
#[derive(Default)]
pub(crate) struct SharedRead {
    begun: AtomicU64,
    /// The number and the result of the last read that has ended.
    last: Mutex<Option<(u64, Result<(), Fault>)>>,
}

impl SharedRead {
    /// Awaits `read`, unless another caller's read makes that unnecessary.
    pub(crate) async fn run(
        &self,
        read: impl Future<Output = Result<(), Fault>>,
    ) -> Result<(), Fault> {
        let first_usable = self.begun.load(SeqCst);
        let mut last = self.last.lock().await;
        if let Some((_, result)) = last.as_ref().filter(|(number, _)| *number >= first_usable) {
            return result.clone();
        }
        let number = self.begun.fetch_add(1, SeqCst);
        let result = read.await;
        *last = Some((number, result.clone()));
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn callers_that_arrive_during_a_read_share_the_next_one() {
        let shared = SharedRead::default();
        let (tx, rx) = tokio::sync::oneshot::channel();
        let read = |name: &'static str| shared.run(async move { Err(Fault::retry(name)) }).boxed();
        let mut calls = [shared.run(rx.map(Result::unwrap)).boxed(), read("second"), read("third")];
        assert!(calls.iter_mut().all(|call| call.now_or_never().is_none()));
        tx.send(Err(Fault::retry("first"))).unwrap();
        let outcome = |call: &mut _| FutureExt::now_or_never(call);
        let expected = ["first", "second", "second"].map(|name| Some(Err(Fault::retry(name))));
        assert_eq!(calls.each_mut().map(outcome), expected);
        assert_eq!(read("later").now_or_never(), Some(Err(Fault::retry("later"))));
    }
}
