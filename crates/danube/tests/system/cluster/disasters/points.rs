//! The fault points that a round of disasters can enable.

use crate::cluster::Cluster;
use crate::random::Random;
use std::collections::BTreeMap;

const UNKNOWN_OUTCOME: &str = "commit.unknown_outcome=20%return";
const LATE_PROPOSAL: &str = "commit.before_late_proposal";

/// Each point with its longest delay, in milliseconds.
const POINTS: [(&str, u64); 15] = [
    ("move.before_adoption", 1_500),
    ("move.after_adoption", 1_500),
    ("move.after_copy", 1_000),
    ("move.before_upload", 500),
    ("move.before_commit", 1_500),
    ("move.after_commit", 1_000),
    ("failover.before_fence", 1_000),
    ("failover.before_copy", 500),
    ("failover.before_upload", 500),
    ("failover.before_commit", 1_000),
    ("spawn.before_publish", 500),
    ("spawn.after_publish", 500),
    ("backup.before_snapshot", 500),
    ("backup.after_snapshot", 500),
    (LATE_PROPOSAL, 3_000),
];

/// Enables about half of the points at each broker.
pub(super) fn enable_some(cluster: &Cluster, random: &mut Random) {
    for (at, node) in cluster.nodes.iter().enumerate() {
        let mut lines = Vec::new();
        for (point, delay_ms_max) in POINTS {
            if random.below(2) == 0 {
                continue;
            }
            lines.push(format!("{point}=sleep({})", random.below(delay_ms_max)));
            if point == LATE_PROPOSAL {
                lines.push(UNKNOWN_OUTCOME.to_owned());
            }
        }
        println!("  broker {at}: {}", lines.join(" "));
        node.set_fault_points(&Vec::from_iter(lines.iter().map(String::as_str)));
    }
}

/// How often each point was reached while it was enabled.
#[derive(Default)]
pub(super) struct Coverage(BTreeMap<&'static str, usize>);

impl Coverage {
    /// Adds the counts of a cluster that has finished its rounds.
    pub(super) fn add(&mut self, cluster: &Cluster) {
        for (point, _) in POINTS {
            *self.0.entry(point).or_default() += cluster.times_reached(point);
        }
        println!("fault points reached: {:?}", self.0);
    }

    pub(super) fn assert_complete(&self) {
        let missed = Vec::from_iter(self.0.iter().filter(|(_, count)| **count == 0));
        assert!(missed.is_empty(), "fault points were never reached: {missed:?}");
    }
}
