//! Combines what Raft knows of each broker with that broker's report, so that a diagnosis cannot
//! describe one broker in two ways.

use danube_catalog::{CannotServe, ProblemKind, RaftMemberStatus};
use danube_core::NodeId;
use danube_meta::RaftMember;
use danube_wire::peer::StorageReport;

/// A broker's report, or why there is none.
type Response = (NodeId, Result<StorageReport, String>);

pub(super) fn status(member: &RaftMember) -> RaftMemberStatus {
    RaftMemberStatus {
        node: member.node,
        is_voter: member.is_voter,
        is_alive: member.is_alive(),
        cannot_serve: member.health.cannot_serve.is_some(),
    }
}

/// Returns the status of each member. One that is `unresponsive` to clients cannot serve either.
pub(super) fn statuses(members: &[RaftMember], unresponsive: &[NodeId]) -> Vec<RaftMemberStatus> {
    let of_member = |member: &RaftMember| {
        let status = status(member);
        let cannot_serve = status.cannot_serve || unresponsive.contains(&member.node);
        RaftMemberStatus { cannot_serve, ..status }
    };
    members.iter().map(of_member).collect()
}

/// Updates `members` from their `responses`, which are in the same order and more recent. Returns
/// the responses that the diagnosis needs.
pub(super) fn merge(
    members: &mut [RaftMember],
    responses: Vec<Response>,
    in_cluster: bool,
) -> Vec<Response> {
    let merge_one = |(member, (node, response)): (&mut RaftMember, Response)| {
        let is_explained = member.health.cannot_serve.is_some();
        let is_expected = member.is_alive() || is_explained;
        let response = match response {
            // Only a failing catalog explains why a broker that responds here is silent in Raft.
            Ok(report) if is_expected || has(&report, ProblemKind::CatalogFailing) => {
                member.health.cannot_serve = cannot_serve(&report, in_cluster);
                Ok(report)
            }
            // A broker whose serving threads are blocked reports only through Raft.
            Err(_) if is_explained => Ok(report_of(member.health.cannot_serve.clone())),
            Err(why) if is_expected => Err(why),
            _ => return None,
        };
        Some((node, response))
    };
    members.iter_mut().zip(responses).filter_map(merge_one).collect()
}

fn has(report: &StorageReport, kind: ProblemKind) -> bool {
    report.problems.contains_key(kind.code())
}

/// Finds the reason among the problems of a report.
fn cannot_serve(report: &StorageReport, in_cluster: bool) -> Option<CannotServe> {
    let catalog = in_cluster.then_some(ProblemKind::CatalogFailing);
    let mut kinds = [ProblemKind::LogFailing, ProblemKind::NotServing].into_iter().chain(catalog);
    kinds
        .find_map(|kind| Some(CannotServe { kind, why: report.problems.get(kind.code())?.clone() }))
}

fn report_of(cause: Option<CannotServe>) -> StorageReport {
    let problems = cause.map(|CannotServe { kind, why }| (kind.code().to_owned(), why));
    StorageReport { problems: problems.into_iter().collect(), ..StorageReport::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_catalog::BrokerHealth;

    fn cause(kind: ProblemKind) -> Option<CannotServe> {
        Some(CannotServe { kind, why: "why".to_owned() })
    }

    /// Returns the member's merged state, and whether its response is a report, if it is kept.
    fn merged(
        silent_ms: u64,
        through_raft: Option<CannotServe>,
        response: Result<StorageReport, String>,
    ) -> (Option<CannotServe>, Option<bool>) {
        let mut members = [RaftMember {
            node: NodeId(7),
            address: String::new(),
            is_voter: true,
            is_leader: false,
            silent_ms,
            refused_connections: 0,
            lag: None,
            health: BrokerHealth { cannot_serve: through_raft, ..BrokerHealth::default() },
        }];
        let kept = merge(&mut members, vec![(NodeId(7), response)], true);
        (members[0].health.cannot_serve.clone(), kept.first().map(|(_, kept)| kept.is_ok()))
    }

    #[test]
    fn a_reason_is_taken_from_the_report_or_else_from_raft() {
        let blocked = || cause(ProblemKind::NotServing);
        let stopped = || cause(ProblemKind::CatalogFailing);
        let timed_out = || Err("it timed out".to_owned());
        assert_eq!(merged(0, blocked(), timed_out()), (blocked(), Some(true)));
        assert_eq!(merged(0, blocked(), Ok(report_of(None))), (None, Some(true)));
        assert_eq!(merged(0, None, timed_out()), (None, Some(false)));
        // A broker whose Raft thread is blocked cannot give its reason there.
        assert_eq!(merged(9_000, None, Ok(report_of(stopped()))), (stopped(), Some(true)));
        assert_eq!(merged(9_000, None, Ok(report_of(None))), (None, None));
        assert_eq!(merged(9_000, None, timed_out()), (None, None));
    }
}
