//! Lists the health problems of the brokers and of the cluster as attention items.

use crate::deps::AdminDeps;
use danube_broker_access::guard::Caller;
use danube_catalog::{Catalog, Finding, Problem, ProblemKind};
use danube_core::NodeId;
use danube_wire::proto::control::Attention;
use std::time::Duration;

/// How long an overview waits for a diagnosis, which takes seconds if there is no leader.
const DIAGNOSIS_WAIT: Duration = Duration::from_secs(5);

/// Returns the cluster's problems at the broker that the client called, and only its own problems
/// at a broker that was queried in turn.
pub(super) async fn items(deps: &AdminDeps, caller: &Caller, view: &Catalog) -> Vec<Attention> {
    let health = &deps.status.health;
    let is_first_broker = caller.unresponsive_brokers.is_some() || !deps.catalog.in_cluster();
    let mut problems = if is_first_broker {
        health.refresh(DIAGNOSIS_WAIT).await;
        health.problems()
    } else {
        health.own_problems()
    };
    // Each damaged topic has an item of its own.
    problems.retain(|problem| problem.kind != ProblemKind::Damaged);
    // The diagnosis may be a few seconds older than this overview.
    for broker in caller.unresponsive_brokers.iter().flat_map(|brokers| brokers.0.iter()) {
        // Do not report a broker twice. One that is declared dead is not queried, so it is listed
        // as unresponsive even if it would respond.
        let is_reported = |problem: &Problem| {
            problem.broker == Some(*broker)
                && matches!(
                    problem.kind,
                    ProblemKind::BrokerDown | ProblemKind::NotServing | ProblemKind::CatalogFailing
                )
        };
        if !problems.iter().any(is_reported) {
            problems.push(unresponsive(*broker));
        }
    }
    let may_see_causes = caller.may_manage_cluster(&deps.access, view);
    let items = problems.into_iter().map(|problem| item(problem, may_see_causes));
    items.chain(failing_backup(view).filter(|_| is_first_broker && may_see_causes)).collect()
}

fn failing_backup(view: &Catalog) -> Option<Attention> {
    let failure = view.backups().last_failure.as_ref()?;
    Some(Attention {
        code: "backup_failing".to_owned(),
        why: format!("The last backup to {} failed: {}", failure.location, failure.why),
        next: Some("danube ctl cluster backup".to_owned()),
        ..Attention::default()
    })
}

fn unresponsive(broker: NodeId) -> Problem {
    let finding = Finding {
        description: format!("Broker {broker} does not respond."),
        remedy: Some("danube ctl cluster status".to_owned()),
    };
    Problem { kind: ProblemKind::BrokerDown, broker: Some(broker), finding }
}

/// A cause may name another tenant's topic, so it is left out unless `may_see_causes`.
fn item(problem: Problem, may_see_causes: bool) -> Attention {
    let (why, next) = if may_see_causes {
        (problem.finding.description, problem.finding.remedy)
    } else {
        (problem.summary(), None)
    };
    Attention {
        code: problem.kind.code().to_owned(),
        broker_id: problem.broker.map(|broker| broker.to_string()),
        why,
        next,
        ..Attention::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_sees_neither_the_cause_nor_the_remedy() {
        let finding = Finding { description: "`/other/t`".into(), remedy: Some("repair".into()) };
        let problem =
            Problem { kind: ProblemKind::FailoverStuck, broker: Some(NodeId(7)), finding };
        assert_eq!(item(problem.clone(), true).why, "`/other/t`");
        let Attention { why, next, .. } = item(problem, false);
        assert_eq!((&*why, next), ("Broker 7 cannot take over another broker's topics.", None));
    }
}
