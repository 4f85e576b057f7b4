//! Named places at which a test can delay the broker, or make it take a rare path.
//!
//! Without the feature `fault-points`, which only the tests enable, these functions do nothing.
//! With it, the variable `FAULT_POINTS_FILE` names a file with one `POINT=ACTIONS` per line, in the
//! syntax of `fail-parallel`: `pause`, `50%sleep(200)` or `1*return(500)`. A test may replace the
//! file while the broker runs.

/// Waits for as long as the test has asked for at `point`.
#[inline]
pub async fn reach(point: &'static str) {
    injected(point).await;
}

/// Waits at a fault point like [`reach`], and returns the argument of the test's `return` action,
/// which may be empty.
#[cfg(not(feature = "fault-points"))]
#[inline]
pub fn injected(_point: &'static str) -> impl Future<Output = Option<String>> {
    std::future::ready(None)
}

#[cfg(feature = "fault-points")]
pub use enabled::injected;

#[cfg(feature = "fault-points")]
mod enabled {
    use fail_parallel::FailPointRegistry;
    use parking_lot::Mutex;
    use std::collections::BTreeMap;
    use std::sync::{Arc, LazyLock};
    use std::time::Duration;

    /// How often a task that waits at a point checks whether the test has released it.
    const RELOAD_INTERVAL: Duration = Duration::from_millis(20);

    static REGISTRY: LazyLock<Arc<FailPointRegistry>> = LazyLock::new(Arc::default);
    /// The actions last given to the registry. Setting them again would reset their counts.
    static APPLIED: Mutex<BTreeMap<&str, String>> = Mutex::new(BTreeMap::new());

    /// Waits at a fault point like [`reach`](super::reach), and returns the argument of the test's
    /// `return` action, which may be empty.
    pub async fn injected(point: &'static str) -> Option<String> {
        if !reload(point) {
            return None;
        }
        tracing::warn!("reached fault point `{point}`");
        let mut action = std::pin::pin!(evaluate(point));
        loop {
            if let Ok(argument) = tokio::time::timeout(RELOAD_INTERVAL, &mut action).await {
                return argument;
            }
            reload(point);
        }
    }

    async fn evaluate(point: &str) -> Option<String> {
        fail_parallel::fail_point_async!(Arc::clone(&REGISTRY), point, |argument| {
            Some(argument.unwrap_or_default())
        });
        None
    }

    /// Applies the file's actions for `point`, and returns whether there are any.
    fn reload(point: &'static str) -> bool {
        let Some(file) = std::env::var_os("FAULT_POINTS_FILE") else { return false };
        let mut applied = APPLIED.lock();
        let text = std::fs::read_to_string(file).unwrap_or_default();
        let actions = text.lines().find_map(|line| line.strip_prefix(point)?.strip_prefix('='));
        let Some(actions) = actions else {
            applied.remove(point);
            fail_parallel::remove(Arc::clone(&REGISTRY), point);
            return false;
        };
        if applied.get(point).is_some_and(|earlier| earlier == actions) {
            return true;
        }
        if let Err(error) = fail_parallel::cfg(Arc::clone(&REGISTRY), point, actions) {
            tracing::error!(point, error, "invalid actions for a fault point");
            return false;
        }
        applied.insert(point, actions.to_owned());
        true
    }
}
