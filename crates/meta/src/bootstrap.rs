//! Cluster bootstrap: decides from the seed nodes' responses whether a new broker creates a
//! cluster, joins one, or waits.
//!
//! Invariant: a cluster is created once, by the seed with the lowest node id, after every seed has
//! confirmed that it is new and has the same seed list. A broker that finds an existing cluster
//! joins it.

use crate::peers::NodeInfo;
use std::collections::{BTreeMap, BTreeSet};

/// The next step for a broker that does not belong to a cluster yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum BootstrapStep {
    /// Create a cluster with these node ids and addresses as voters.
    Create(BTreeMap<u64, String>),
    /// Ask the cluster member at this address to add this broker.
    Join(String),
    /// Poll the seeds again later, for the given reason.
    Wait(String),
}

/// Decides the next bootstrap step for node `me`. `responses` has one entry per seed, `None` if
/// that seed did not respond.
pub(crate) fn next_step(
    me: u64,
    seeds: &[String],
    responses: &[Option<NodeInfo>],
) -> BootstrapStep {
    let by_seed = || seeds.iter().zip(responses);
    let found = by_seed().find_map(|(seed, info)| info.as_ref()?.cluster.as_ref().map(|_| seed));
    if let Some(seed) = found {
        return BootstrapStep::Join(seed.clone());
    }
    let unresponsive: Vec<&str> =
        by_seed().filter(|(_, info)| info.is_none()).map(|(seed, _)| &**seed).collect();
    if !unresponsive.is_empty() {
        return BootstrapStep::Wait(format!("no response yet from {}", unresponsive.join(" and ")));
    }
    let as_set = |seeds: &[String]| seeds.iter().cloned().collect::<BTreeSet<_>>();
    let other = by_seed()
        .find(|(_, info)| info.as_ref().is_some_and(|info| as_set(&info.seeds) != as_set(seeds)));
    if let Some((seed, Some(info))) = other {
        let other_seeds =
            if info.seeds.is_empty() { "none".to_owned() } else { info.seeds.join(",") };
        return BootstrapStep::Wait(format!(
            "the broker at {seed} was started with other seed nodes ({other_seeds}); start all \
             with the same --seed-nodes"
        ));
    }
    let members: BTreeMap<u64, String> =
        by_seed().filter_map(|(seed, info)| Some((info.as_ref()?.node, seed.clone()))).collect();
    if members.len() < seeds.len() {
        return BootstrapStep::Wait(
            "two of the seed addresses lead to the same broker; list each broker once".to_owned(),
        );
    }
    match members.first_key_value() {
        _ if !members.contains_key(&me) => BootstrapStep::Wait(format!(
            "this broker is not a seed node, and the seed nodes have not formed a cluster \
             yet: {}",
            seeds.join(",")
        )),
        Some((first, _)) if *first == me => BootstrapStep::Create(members),
        Some((_, address)) => {
            BootstrapStep::Wait(format!("waiting until the broker at {address} forms the cluster"))
        }
        None => BootstrapStep::Wait("no seed nodes are configured".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node_info(node: u64, cluster: Option<&str>, seeds: &[&str]) -> Option<NodeInfo> {
        let seeds = seeds.iter().map(ToString::to_string).collect();
        Some(NodeInfo { node, cluster: cluster.map(Into::into), seeds, level: 0 })
    }

    #[test]
    fn lowest_node_creates_the_cluster_when_all_seeds_are_new_and_agree() {
        const ALL: [&str; 3] = ["a", "b", "c"];
        let seeds = ALL.map(ToOwned::to_owned);
        let new = |node| node_info(node, None, &ALL);
        let all = [new(7), new(5), new(9)];
        let members = [(5, "b"), (7, "a"), (9, "c")].map(|(node, at)| (node, at.to_owned()));
        assert_eq!(next_step(5, &seeds, &all), BootstrapStep::Create(members.into()));
        let waits = |me, responses: &[Option<NodeInfo>]| match next_step(me, &seeds, responses) {
            BootstrapStep::Wait(why) => why,
            other => panic!("{other:?}"),
        };
        assert!(waits(7, &all).contains("at b forms"));
        assert!(waits(4, &all).contains("not a seed node"));
        assert!(waits(5, &[new(7), new(5), None]).contains("from c"));
        assert!(
            waits(5, &[new(7), new(5), node_info(9, None, &["c"])])
                .contains("at c was started with")
        );
        assert!(waits(5, &[new(7), new(5), new(5)]).contains("the same broker"));
        let one_in_cluster = [None, new(5), node_info(9, Some("x"), &[])];
        assert_eq!(next_step(5, &seeds, &one_in_cluster), BootstrapStep::Join("c".into()));
    }
}
