//! Produces a human-readable health report for the cluster: its status, which failures it can
//! survive, and what the operator should do next. The caller supplies Raft membership and liveness.
//! A cluster is healthy only if every broker responds, and problems are listed first.

mod problem;
mod tolerance;

pub use problem::{BrokerHealth, CannotServe, Problem, ProblemKind};
pub(crate) use tolerance::spare_voters;

use crate::{BrokerState, COPIES, Catalog};
use danube_core::ids::{NodeId, WallMs};
use std::collections::BTreeMap;

/// The voting status and liveness of one Raft member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftMemberStatus {
    pub node: NodeId,
    /// Whether the member is a voter rather than a learner.
    pub is_voter: bool,
    /// Whether the member takes part in Raft.
    pub is_alive: bool,
    /// Whether the member is known to run, and to be unable to serve. The caller reports the cause.
    pub cannot_serve: bool,
}

/// The folders in shared file system storage that one broker cannot access, keyed by the broker
/// that owns the folder, with the error for each.
type UnusableFolders = BTreeMap<NodeId, String>;

/// A health report for the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Diagnosis {
    /// `healthy`, `degraded` or `no quorum`.
    pub health: &'static str,
    /// The problems found, followed by informational findings.
    pub findings: Vec<Finding>,
    /// The findings that make the cluster unhealthy, classified.
    pub problems: Vec<Problem>,
}

/// One item of a cluster health report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// A sentence that describes the finding.
    pub description: String,
    /// The suggested remedy, if there is one.
    pub remedy: Option<String>,
}

const ALL_FAIL_OVER: &str = "Every topic fails over when its broker is lost.";

impl Diagnosis {
    /// Adds problems with remote storage or failovers that the brokers have reported. Any such
    /// problem makes the cluster degraded.
    #[must_use]
    pub fn with_storage_problems(mut self, mut problems: Vec<Finding>) -> Diagnosis {
        if problems.is_empty() {
            return self;
        }
        self.findings.retain(|finding| finding.description != ALL_FAIL_OVER);
        problems.append(&mut self.findings);
        let health = if self.health == "healthy" { "degraded" } else { self.health };
        Diagnosis { health, findings: problems, problems: self.problems }
    }

    /// Adds the problems that the brokers have reported about themselves.
    #[must_use]
    pub fn with_problems(mut self, problems: Vec<Problem>) -> Diagnosis {
        let findings = problems.iter().map(|problem| problem.finding.clone()).collect();
        self.problems.extend(problems);
        self.with_storage_problems(findings)
    }

    /// Adds findings that do not make the cluster unhealthy.
    #[must_use]
    pub fn with_notes(mut self, notes: Vec<Finding>) -> Diagnosis {
        self.findings.extend(notes);
        self
    }
}

fn finding(what: impl Into<String>, next: impl Into<String>) -> Finding {
    Finding { description: what.into(), remedy: Some(next.into()).filter(|next| !next.is_empty()) }
}

fn format_topic_count(count: usize) -> String {
    format!("{count} {}", if count == 1 { "topic" } else { "topics" })
}

impl Catalog {
    /// Returns a health report for the cluster with the given Raft members.
    pub fn diagnose(&self, members: &[RaftMemberStatus], now: WallMs) -> Diagnosis {
        self.diagnose_with_reports(members, &BTreeMap::new(), false, now)
    }

    /// Returns a health report that includes each broker's check of its access to the shared
    /// storage directory. In `checks`, a broker that did not report has `None`.
    /// `is_log_exposed` says whether a broker reports that its log lacks a copy.
    pub fn diagnose_with_reports(
        &self,
        members: &[RaftMemberStatus],
        checks: &BTreeMap<NodeId, Option<UnusableFolders>>,
        is_log_exposed: bool,
        now: WallMs,
    ) -> Diagnosis {
        if self.brokers.is_empty() {
            let what = "This broker is standalone: while it is down, nothing is served.";
            let next = "for a cluster, start it with --mode cluster, and others with --join";
            let findings = vec![finding(what, next)];
            return Diagnosis { health: "healthy", findings, problems: Vec::new() };
        }
        let mut problems: Vec<_> =
            members.iter().filter_map(|member| self.broker_problem(member, now)).collect();
        problems.extend(checks.iter().filter_map(|(node, check)| {
            let finding = folder_finding(*node, check.as_ref()?)?;
            Some(Problem { kind: ProblemKind::StorageNotShared, broker: Some(*node), finding })
        }));
        problems.extend(self.too_few_brokers());
        let mut findings: Vec<_> = problems.iter().map(|problem| problem.finding.clone()).collect();
        let is_unshared = problems.iter().any(|found| found.kind == ProblemKind::StorageNotShared);
        let pinned = self.brokers().map(|(node, _)| self.pinned_count(node)).sum();
        let tolerance = self.fault_tolerance(members, is_log_exposed || is_unshared, pinned);
        let has_quorum = spare_voters(members).is_some();
        let votes = tolerance.finding(members);
        let health = match (has_quorum, findings.is_empty()) {
            (false, _) => "no quorum",
            (true, false) => "degraded",
            (true, true) => "healthy",
        };
        if !has_quorum {
            let finding = votes.clone();
            problems.push(Problem { kind: ProblemKind::NoQuorum, broker: None, finding });
        }
        findings.push(votes);
        // Not a fault: a broker may not have reported yet.
        findings.extend(checks.iter().filter(|(_, check)| check.is_none()).map(|(node, _)| {
            finding(
                format!("Broker {node} has not confirmed its access to the shared directory."),
                "",
            )
        }));
        let is_usable = checks.values().all(|check| check.as_ref().is_some_and(BTreeMap::is_empty));
        findings.extend(self.durability_finding(is_usable && tolerance.brokers() > 0, pinned));
        let idle = self.brokers().filter(|(_, broker)| {
            broker.state != BrokerState::Active && broker.unreachable_since.is_none()
        });
        findings.extend(idle.map(|(node, _)| {
            let next = format!("danube ctl brokers activate --broker-id {node}");
            finding(format!("Broker {node} accepts no new topics."), next)
        }));
        if self.brokers().any(|(_, broker)| broker.level > self.level) {
            findings.push(finding("An upgrade is under way.", "danube ctl cluster upgrade-status"));
        }
        Diagnosis { health, findings, problems }
    }

    /// Returns a problem if topics are or would be replicated, but the cluster is too small.
    fn too_few_brokers(&self) -> Option<Problem> {
        let finding = if let Some(brokers) = self.remaining_of_too_few() {
            finding(
                format!(
                    "Only {brokers} of the {COPIES} brokers that replication needs are left: \
                     topics are unavailable while any broker is down."
                ),
                "start another broker with --join",
            )
        } else if let waiting @ 1.. = self.count_topics_awaiting_copies() {
            finding(
                format!(
                    "The cluster has only {} of the {COPIES} brokers that replication needs, so \
                     one disk has the only copy of {}.",
                    self.brokers.size(),
                    format_topic_count(waiting)
                ),
                "start another broker with --join, or enable shared storage; to do without \
                 copies: danube ctl cluster replication --disable",
            )
        } else {
            return None;
        };
        Some(Problem { kind: ProblemKind::UnderReplicated, broker: None, finding })
    }

    /// Returns the number of brokers, if they replicate and are fewer than that needs.
    fn remaining_of_too_few(&self) -> Option<usize> {
        let brokers = self.brokers().filter(|(node, _)| !self.is_lost(*node)).count();
        (self.replicates() && brokers < COPIES).then_some(brokers)
    }

    /// Returns a problem if the broker is unreachable, is declared dead although it responds, or is
    /// still recovering messages after a failover.
    fn broker_problem(&self, member: &RaftMemberStatus, now: WallMs) -> Option<Problem> {
        let node = member.node;
        let broker = self.broker(member.node);
        let problem = |kind, finding| Some(Problem { kind, broker: Some(node), finding });
        let suffixes = broker.into_iter().flat_map(|broker| broker.unreplicated_suffixes.values());
        let suffixes = suffixes.filter(|suffix| suffix.unshipped_from.is_some()).count();
        let dead_since = broker.and_then(|broker| broker.unreachable_since);
        let is_running = member.is_alive || member.cannot_serve;
        let mut what = match dead_since.map(|since| now.0.saturating_sub(since.0) / 1000) {
            Some(seconds) if is_running => {
                return problem(ProblemKind::NotServing, self.out_of_service(member, seconds));
            }
            Some(seconds) => format!("Broker {node} has been unreachable for {seconds} s."),
            None if !is_running => format!("Broker {node} does not respond."),
            None if suffixes == 0 => {
                let kept = broker.map_or(0, |broker| broker.unreplicated_suffixes.size());
                if kept == 0 || self.storage().is_none() {
                    return None;
                }
                let what = format!(
                    "Broker {node} keeps its copy of {} until the new owners have verified theirs.",
                    format_topic_count(kept)
                );
                return problem(ProblemKind::Recovering, finding(what, ""));
            }
            None => {
                let what = format!(
                    "Broker {node} is republishing messages of {} that exist only on its disk.",
                    format_topic_count(suffixes)
                );
                return problem(ProblemKind::Recovering, finding(what, ""));
            }
        };
        if suffixes > 0 {
            what += &format!(
                " Its disk may have the last messages of {} that failed over to other brokers.",
                format_topic_count(suffixes)
            );
        }
        if let waiting @ 1.. = self.count_kept_by_all_successors(node) {
            what += &format!(
                " {} cannot fail over until another broker is added or activated, because the \
                 active ones still need their copies from an earlier failover.",
                format_topic_count(waiting)
            );
        }
        let mut command = format!("cluster remove-node --node-id {node}");
        if let pinned @ 1.. = self.pinned_count(node) {
            what += &format!(" Its disk has the only copy of {}.", format_topic_count(pinned));
            command = format!("topics force-move --accept-loss --broker-id {node}");
        }
        let next = format!("start it again; if its disk is lost: danube ctl {command}");
        problem(ProblemKind::BrokerDown, finding(what, next))
    }

    /// Describes a broker that responds although it is declared dead. Its disk can still be
    /// reached, so the remedy does not suggest accepting data loss.
    fn out_of_service(&self, member: &RaftMemberStatus, seconds: u64) -> Finding {
        let node = member.node;
        let mut what =
            format!("Broker {node} responds, but has been out of service for {seconds} s.");
        if let pinned @ 1.. = self.pinned_count(node) {
            what += &format!(" Its disk has the only copy of {}.", format_topic_count(pinned));
        }
        if member.cannot_serve {
            // The problem that names the cause has the remedy.
            return finding(what, "");
        }
        finding(what, "it rejoins by itself once the cause is gone; read that broker's log")
    }

    /// Returns a finding on whether topics can fail over when their broker is lost.
    fn durability_finding(&self, can_fail_over: bool, pinned: usize) -> Option<Finding> {
        Some(match (pinned, self.has_remote_logs()) {
            (_, false) => finding(
                format!(
                    "There is no shared storage: topics that store messages are unavailable \
                     while their broker is down. Nothing is replicated: {}.",
                    self.why_not_replicating().unwrap_or_default()
                ),
                "danube ctl cluster storage object-store, or shared-fs",
            ),
            // That is reported as a problem.
            _ if self.remaining_of_too_few().is_some() => return None,
            (0, true) if !can_fail_over => return None,
            (0, true) => finding(ALL_FAIL_OVER, ""),
            (_, true) if self.replicates() => finding(
                format!(
                    "Replication is not enabled for {}: such a topic is unavailable while its \
                     broker is down.",
                    format_topic_count(pinned)
                ),
                "danube ctl topics configure TOPIC --persistence tier",
            ),
            (_, true) => finding(
                format!(
                    "Shared storage is not enabled for {}: such a topic is unavailable while \
                     its broker is down.",
                    format_topic_count(pinned)
                ),
                "danube ctl topics configure TOPIC --persistence tier",
            ),
        })
    }
}

/// Returns a finding for the shared storage folders that one broker cannot access, quoting the
/// error for the first.
fn folder_finding(node: NodeId, unusable: &UnusableFolders) -> Option<Finding> {
    let what = match unusable.get(&node) {
        Some(cause) => format!(
            "Broker {node} cannot use its own folder in the shared directory, so its topics cannot \
             fail over: {cause}."
        ),
        None => {
            let cause = unusable.values().next()?;
            let owners: Vec<_> = unusable.keys().map(|owner| format!("broker {owner}")).collect();
            format!(
                "Broker {node} cannot take over the topics of {}: {cause}.",
                owners.join(" or ")
            )
        }
    };
    let next = "mount the same directory on every machine and run all brokers with the same uid; \
                under systemd, add the directory to ReadWritePaths";
    Some(finding(what, next))
}
