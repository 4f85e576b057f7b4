//! Proposes catalog changes. If a proposed deletion has an unknown outcome, waits until it is
//! applied or can no longer be.

use crate::fault_points;
use danube_broker_telemetry::Clock;
use danube_catalog::change::{Change, Command, Outcome, StartIncarnation, UnusedTopic};
use danube_core::{Fault, FaultKind, Incarnation};
use danube_meta::Meta;
use std::time::Duration;

const SETTLE_RETRY_DELAY: Duration = Duration::from_millis(250);

/// A guard that keeps clients from writing to an object, such as a topic, while it is being
/// deleted.
#[derive(Default)]
pub struct Hold {
    _guard: Option<Box<dyn Send>>,
    pub(crate) unused: Option<UnusedTopic>,
}

impl Hold {
    /// Wraps `guard`, which blocks clients' writes until it is dropped.
    pub fn new(guard: impl Send + 'static) -> Hold {
        Hold { _guard: Some(Box::new(guard)), unused: None }
    }

    /// Makes the deletion fail if the topic changes first. This guard blocks writes only on this
    /// broker, and has no effect if the topic gets another owner.
    #[must_use]
    pub fn of_topic(self, unused: UnusedTopic) -> Hold {
        Hold { unused: Some(unused), ..self }
    }
}

pub(crate) async fn propose(meta: &Meta, command: Command) -> Result<Outcome, Fault> {
    let selected = fault_points::injected("commit.unknown_outcome").await;
    if !selected.is_some_and(|selector| selects(&selector, &command.change)) {
        return meta.propose_command(command).await;
    }
    let meta = meta.clone();
    tokio::spawn(async move {
        fault_points::reach("commit.before_late_proposal").await;
        let _ = meta.propose_command(command).await;
        fault_points::reach("commit.after_late_proposal").await;
    });
    Err(Fault::retry("the catalog did not respond; the change may still happen"))
}

/// Returns whether a fault point's argument selects `change`, by naming its tag or its object. An
/// empty argument selects every change.
fn selects(selector: &str, change: &Change) -> bool {
    let object = change.object().map(String::from);
    selector.is_empty() || selector == change.tag() || object.as_deref() == Some(selector)
}

/// Returns whether a proposal that has failed in this way may be applied all the same.
pub(crate) fn is_in_doubt(fault: &Fault) -> bool {
    matches!(fault.kind, FaultKind::Retry | FaultKind::Internal | FaultKind::Unsupported)
}

/// Waits until a failed proposal is in the local catalog or never will be, or the catalog closes.
///
/// A `fence` invalidates a proposal that is still on its way to the leader. Without one, such a
/// proposal may be applied after this returns, except on a standalone broker.
pub(crate) async fn settle(meta: &Meta, fence: Option<Incarnation>) {
    let settled = async {
        while fence.is_none_or(|fence| meta.view().incarnation() == fence) {
            // Check for a quorum first. A leader without one would add an entry to its Raft log for
            // each attempt.
            if meta.catch_up().await.is_ok()
                && meta.propose(StartIncarnation {}, Clock::wall()).await.is_ok()
            {
                return;
            }
            tokio::time::sleep(SETTLE_RETRY_DELAY).await;
        }
    };
    tokio::select! {
        () = settled => {}
        () = meta.closing() => {}
    }
}
