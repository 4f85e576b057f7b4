//! Decides whether remote storage belongs to a broker's cluster, and claims it.
//!
//! A cluster that supersedes another, after a restore or a forced recovery, has that cluster's name
//! with a suffix. It creates its claim (the object that says which cluster owns remote storage),
//! fences every log, and only then reads the stored catalogs. A broker reads the claim after it has
//! begun a log generation and before it acknowledges anything.
//!
//! Invariant: a broker of a superseded cluster either sees that the new cluster has claimed the
//! storage, or has its uploads fenced.

use danube_catalog::Catalog;
use danube_core::NodeId;

/// The name in the claim of a standalone broker that has been restored from a cluster's storage.
pub const STANDALONE_NAME: &str = "standalone";

/// The claim that applies to a storage location.
#[derive(Debug, Clone, Copy)]
pub struct Claim<'a> {
    pub cluster: &'a str,
    /// Set until the logs of the superseded cluster have been fenced.
    pub is_superseding: bool,
}

/// What the driver must do next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    Read,
    /// Try to create the claim that follows the one last read, under [`Claimant::name`].
    Create {
        is_superseding: bool,
    },
    /// Fence the logs of all other brokers, then read the latest catalog stored in them.
    FenceLogs,
    Finish(Result<(), Refusal>),
}

/// The result of an [`Effect`].
#[derive(Debug, Clone, Copy)]
pub enum Event<'a> {
    Read(Option<Claim<'a>>),
    Created,
    /// With `is_damaged`, a log has lost an object that may have held a later catalog.
    LogsFenced {
        latest: Option<&'a Catalog>,
        is_damaged: bool,
    },
}

/// Why a broker may not use remote storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// It belongs to another cluster.
    Foreign,
    /// It holds a catalog with changes that this cluster lacks.
    CatalogBehind,
    /// It has lost an object that may have held the latest catalog.
    Damaged,
    /// It is not the storage that the other brokers see.
    NotShared,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Proceed,
    Claim,
    Supersede,
    Refuse,
}

/// Decides the next step for a broker of `cluster`, which is `None` if it is standalone. `logs` are
/// the brokers that have a log in the storage.
fn next_step(
    cluster: Option<&str>,
    claim: Option<Claim<'_>>,
    logs: &[NodeId],
    is_member: impl Fn(NodeId) -> bool,
) -> Step {
    let Some(own) = cluster else {
        // Standalone brokers need not exclude each other here, because each protects its log by
        // claiming a log generation.
        let is_free = claim.map_or_else(
            || logs.iter().all(NodeId::is_alone),
            |claim| claim.cluster == STANDALONE_NAME,
        );
        return if is_free { Step::Proceed } else { Step::Refuse };
    };
    let supersedes = |name: &str| own.strip_prefix(name).is_some_and(|rest| rest.starts_with('+'));
    match claim {
        Some(claim) if claim.cluster == own && !claim.is_superseding => Step::Proceed,
        Some(claim) if claim.cluster == own || supersedes(claim.cluster) => Step::Supersede,
        Some(claim) if claim.cluster == STANDALONE_NAME && is_member(NodeId::STANDALONE) => {
            Step::Claim
        }
        Some(_) => Step::Refuse,
        // Release 5f07a24 wrote logs without a claim.
        None if logs.is_empty() || logs.iter().any(|node| is_member(*node)) => Step::Claim,
        None => Step::Refuse,
    }
}

/// Returns how many restores and forced recoveries have led to the cluster called `name`.
pub fn recoveries(name: &str) -> usize {
    name.matches('+').count()
}

/// Keeps only the logs that the newest cluster wrote, whose catalogs are the ones that count. A
/// superseded cluster can go on changing its catalog, and a checkpoint can land after its fence.
/// `recoveries` returns that number for a log's cluster, or `None` if the log never had a catalog.
pub fn retain_newest_cluster<T>(logs: &mut Vec<T>, recoveries: impl Fn(&T) -> Option<usize>) {
    let newest = logs.iter().filter_map(&recoveries).max();
    logs.retain(|log| recoveries(log) == newest);
}

/// Claims remote storage for a cluster, or confirms an existing claim.
#[derive(Debug, Clone)]
pub struct Claimant {
    /// `None` for a standalone broker.
    cluster: Option<String>,
    /// Whether storage without a claim may be claimed without fencing its logs.
    may_claim: bool,
    accepts_loss: bool,
    /// Whether this is a restore, which takes the storage from whichever cluster has it.
    is_restore: bool,
    /// Whether the last claim that this claimant tried to create starts superseding a cluster.
    is_superseding: bool,
}

impl Claimant {
    /// Checks that the storage is free or belongs to `cluster`. The returned claimant starts with
    /// [`Effect::Read`], after the broker has begun a log generation.
    ///
    /// `is_claimed_for_peers` says whether another broker saw a claim before `claim` was read.
    ///
    /// # Errors
    /// `Foreign` if the storage belongs to another cluster, or `NotShared`.
    pub fn admit(
        cluster: Option<&str>,
        claim: Option<Claim<'_>>,
        logs: &[NodeId],
        is_claimed_for_peers: bool,
        view: &Catalog,
    ) -> Result<Claimant, Refusal> {
        if is_claimed_for_peers && claim.is_none() {
            return Err(Refusal::NotShared);
        }
        match next_step(cluster, claim, logs, |node| view.broker(node).is_some()) {
            Step::Refuse => Err(Refusal::Foreign),
            step => Ok(Claimant {
                cluster: cluster.map(str::to_owned),
                may_claim: step != Step::Supersede,
                accepts_loss: false,
                is_restore: false,
                is_superseding: false,
            }),
        }
    }

    /// Lets the claimant continue although the cluster's catalog may not be the latest.
    #[must_use]
    pub fn accepting_loss(self, accepts_loss: bool) -> Claimant {
        Claimant { accepts_loss, ..self }
    }

    /// Returns a claimant for a restored cluster called `name`, and its first effect.
    pub fn restore(name: &str, previous: Option<Claim<'_>>) -> (Claimant, Effect) {
        let mut claimant = Claimant {
            cluster: Some(name.to_owned()),
            may_claim: false,
            accepts_loss: false,
            is_restore: true,
            is_superseding: false,
        };
        let first = claimant.supersede(previous);
        (claimant, first)
    }

    pub fn accepts_loss(&self) -> bool {
        self.accepts_loss
    }

    /// Returns the name to put in a claim.
    pub fn name(&self) -> &str {
        self.cluster.as_deref().unwrap_or(STANDALONE_NAME)
    }

    /// Handles the result of the last effect.
    pub fn on(&mut self, event: Event<'_>, view: &Catalog) -> Effect {
        match event {
            Event::Created if self.is_restore && !self.is_superseding => Effect::Finish(Ok(())),
            Event::Created => Effect::Read,
            Event::Read(claim) if self.is_superseding => match claim {
                Some(claim) if claim.cluster == self.name() => Effect::FenceLogs,
                _ => Effect::Finish(Err(Refusal::Foreign)),
            },
            Event::Read(claim) => {
                let is_member = |node| view.broker(node).is_some();
                match next_step(self.cluster.as_deref(), claim, &[], is_member) {
                    Step::Proceed => Effect::Finish(Ok(())),
                    Step::Claim if self.may_claim => Effect::Create { is_superseding: false },
                    Step::Claim | Step::Refuse => Effect::Finish(Err(Refusal::Foreign)),
                    Step::Supersede => self.supersede(claim),
                }
            }
            Event::LogsFenced { latest, is_damaged } => {
                self.is_superseding = false;
                let is_behind =
                    !self.is_restore && latest.is_some_and(|latest| latest.may_be_ahead_of(view));
                match (self.accepts_loss, is_behind, is_damaged) {
                    (false, true, _) => Effect::Finish(Err(Refusal::CatalogBehind)),
                    (false, _, true) => Effect::Finish(Err(Refusal::Damaged)),
                    _ => Effect::Create { is_superseding: false },
                }
            }
        }
    }

    fn supersede(&mut self, previous: Option<Claim<'_>>) -> Effect {
        self.is_superseding = true;
        match previous {
            Some(previous) if previous.cluster == self.name() => Effect::FenceLogs,
            _ => Effect::Create { is_superseding: true },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_catalogs_of_the_newest_cluster_count() {
        let mut logs = vec![Some("a"), Some("a+x"), None, Some("a+x")];
        retain_newest_cluster(&mut logs, |name| name.map(recoveries));
        assert_eq!(logs, [Some("a+x"); 2]);
    }

    #[test]
    fn storage_is_used_only_by_its_cluster_or_by_one_that_supersedes_it() {
        let step = |cluster, claimed: Option<&str>, logs: &[u64], is_superseding| {
            let claim = claimed.map(|cluster| Claim { cluster, is_superseding });
            let logs: Vec<_> = logs.iter().copied().map(NodeId).collect();
            next_step(cluster, claim, &logs, |node| node.0 == 7)
        };
        for (cluster, claimed, logs, expected) in [
            (Some("a"), None, &[][..], Step::Claim),
            (Some("a"), None, &[7, 8], Step::Claim),
            (Some("a"), None, &[8], Step::Refuse),
            (Some("a"), None, &[1], Step::Refuse),
            (Some("a"), Some("a"), &[], Step::Proceed),
            (Some("a"), Some("b"), &[7], Step::Refuse),
            (Some("ab"), Some("a"), &[7], Step::Refuse),
            (Some("a"), Some("a+x"), &[7], Step::Refuse),
            (Some("a+y"), Some("a+x"), &[7], Step::Refuse),
            (Some("a+x+y"), Some("a"), &[7], Step::Supersede),
            (Some("a"), Some(STANDALONE_NAME), &[1], Step::Refuse),
            (None, None, &[1], Step::Proceed),
            (None, None, &[8], Step::Refuse),
            (None, Some("a"), &[], Step::Refuse),
            (None, Some(STANDALONE_NAME), &[1], Step::Proceed),
        ] {
            assert_eq!(
                step(cluster, claimed, logs, false),
                expected,
                "{cluster:?} {claimed:?} {logs:?}"
            );
        }
        assert_eq!(
            step(Some("a+x"), Some("a+x"), &[], true),
            Step::Supersede,
            "it was interrupted"
        );
    }
}
