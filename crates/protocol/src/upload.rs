//! The life of a broker's upload: beginning a log generation, rejoining the cluster, and reacting
//! to a fence or a failure.
//!
//! Invariant: a broker registers as alive after it has begun a generation and before it
//! acknowledges anything from it. A successor that fenced the previous generation does not know the
//! new one, so its failover must be cancelled or already complete by then.

use crate::admission::Displacement;
use danube_catalog::Catalog;
use danube_core::NodeId;
use std::time::Duration;

/// Delay before a failed upload is restarted.
const UPLOAD_RETRY_DELAY: Duration = Duration::from_secs(5);
/// Delay before a failed upload to replicas is restarted. It is short, because such requests cost
/// no money, and have already waited for a leader.
const REPLICAS_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Delay between attempts to reach the catalog leader.
const REJOIN_RETRY_DELAY: Duration = Duration::from_millis(250);

/// What the driver must do. In each list of effects, only the last one produces an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Publish a state in which nothing is uploaded.
    Report(Interruption),
    /// Stop the topics that have failed over, or may have.
    FenceTopics,
    /// Fail the writes that wait for an upload.
    FailPendingWrites,
    Sleep(Duration),
    /// Open remote storage and check, without writing, that it may be used.
    Open,
    /// Fence the previous log generation, compare it with the local log and begin a new one.
    BeginGeneration,
    /// Run a [`Claimant`](crate::claim::Claimant).
    ConfirmClaim,
    /// Register this broker as alive, which cancels the failovers of its topics.
    Register,
    /// Upload the log until that fails.
    Upload,
    /// Catch up with the catalog leader.
    CatchUp,
    /// Stop uploading for good.
    Halt,
}

/// Why nothing is being uploaded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Interruption {
    Retrying(String),
    CutOff,
    Ended(String),
    Displaced(Displacement, String),
}

/// The failure of an effect, with its description for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    pub kind: FailureKind,
    pub why: String,
}

/// Classifies a [`Failure`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureKind {
    Transient,
    Fenced,
    /// An object of the generation is lost, which the next generation repairs.
    ObjectLost,
    Displaced(Displacement),
    Permanent,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Open,
    BeginGeneration,
    ConfirmClaim,
    Register,
    Upload,
    CatchUp,
}

/// Returns whether the changes from `before` to `after` affect a topic whose frames `node` may
/// write. It must then upload the catalog before further frames. A topic that it is receiving
/// counts, since it may own that topic, hand it on and delete it before the next check.
pub fn affects_topics_of(node: NodeId, before: &Catalog, after: &Catalog) -> bool {
    let concerns = |view: &Catalog, id| {
        view.topic_by_id(id).is_some_and(|(_, topic)| {
            let successor = topic.failover.map(|failover| failover.successor);
            [Some(topic.owner), topic.moving_to, successor].contains(&Some(node))
        })
    };
    after.affected_since(before).into_iter().any(|id| concerns(before, id) || concerns(after, id))
}

/// One broker's upload to one storage location.
#[derive(Debug)]
pub struct UploadLifecycle {
    node: NodeId,
    step: Step,
}

impl UploadLifecycle {
    /// Returns a new lifecycle and its first effects.
    pub fn start(node: NodeId) -> (UploadLifecycle, Vec<Effect>) {
        (UploadLifecycle { node, step: Step::Open }, vec![Effect::Open])
    }

    /// Returns a new lifecycle for a broker that can reach neither its replicas nor the
    /// catalog leader. It must assume that its log was fenced, because it cannot check.
    pub fn cut_off(node: NodeId, view: &Catalog) -> (UploadLifecycle, Vec<Effect>) {
        let mut lifecycle = UploadLifecycle { node, step: Step::CatchUp };
        let effects =
            lifecycle.on(Err(Failure { kind: FailureKind::Transient, why: String::new() }), view);
        (lifecycle, effects)
    }

    /// Handles the result of the last effect.
    pub fn on(&mut self, result: Result<(), Failure>, view: &Catalog) -> Vec<Effect> {
        let (step, effects) = match result {
            Ok(()) => match self.step {
                Step::Open => (Step::BeginGeneration, vec![Effect::BeginGeneration]),
                Step::BeginGeneration => (Step::ConfirmClaim, vec![Effect::ConfirmClaim]),
                Step::ConfirmClaim => (Step::Register, vec![Effect::Register]),
                Step::Register => (Step::Upload, vec![Effect::FenceTopics, Effect::Upload]),
                Step::Upload => (Step::Upload, vec![Effect::Halt]),
                Step::CatchUp => (Step::Open, vec![Effect::Open]),
            },
            Err(failure) => self.on_failure(failure, view),
        };
        self.step = step;
        effects
    }

    fn on_failure(&self, Failure { kind, why }: Failure, view: &Catalog) -> (Step, Vec<Effect>) {
        use Effect::{FailPendingWrites, FenceTopics, Report, Sleep};
        let halt =
            |state| (self.step, vec![Report(state), FenceTopics, FailPendingWrites, Effect::Halt]);
        match (self.step, kind) {
            (Step::Register, _) => {
                let report = Report(Interruption::Retrying(why));
                (Step::Register, vec![report, Sleep(REJOIN_RETRY_DELAY), Effect::Register])
            }
            // An unreachable leader alone may be a lost quorum, which stops no topic. Together with
            // a fence it means that the cluster continues without this broker.
            (Step::CatchUp, _) => {
                let report = Report(Interruption::CutOff);
                let sleep = Sleep(REJOIN_RETRY_DELAY);
                (
                    Step::CatchUp,
                    vec![report, FenceTopics, FailPendingWrites, sleep, Effect::CatchUp],
                )
            }
            (_, FailureKind::Transient) => {
                let report = Report(Interruption::Retrying(why));
                let delay =
                    if view.replicates() { REPLICAS_RETRY_DELAY } else { UPLOAD_RETRY_DELAY };
                (Step::Open, vec![report, Sleep(delay), Effect::Open])
            }
            (_, FailureKind::ObjectLost) => (Step::Open, vec![Effect::Open]),
            (_, FailureKind::Fenced) if view.broker(self.node).is_some() => {
                (Step::CatchUp, vec![Effect::CatchUp])
            }
            (_, FailureKind::Displaced(displacement)) if view.brokers().nth(1).is_some() => {
                halt(Interruption::Displaced(displacement, why))
            }
            _ => halt(Interruption::Ended(why)),
        }
    }
}
