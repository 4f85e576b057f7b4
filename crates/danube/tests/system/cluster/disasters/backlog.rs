//! A topic with so many unread bytes that its moves adopt segments.

use crate::cluster::Cluster;
pub(super) use crate::workers::JOBS as BACKLOG;
use tokio::runtime::Runtime;

/// The large messages that are added at once. They exceed an eighth of a journal file.
const MESSAGES_PER_STEP: usize = 2;

pub(super) struct Backlog {
    len: usize,
}

impl Backlog {
    pub(super) fn start(cluster: &Cluster) -> Backlog {
        cluster.ok(&format!("topics create {BACKLOG} --intent audit_log"));
        let mut backlog = Backlog { len: 0 };
        backlog.grow(cluster);
        backlog
    }

    pub(super) fn grow(&mut self, cluster: &Cluster) {
        let numbers = self.len..self.len + MESSAGES_PER_STEP;
        self.len = numbers.end;
        Runtime::new().expect("threads").block_on(cluster.publish_large(numbers));
    }

    /// Checks that the topic has each message once, in order.
    pub(super) fn check(mut self, cluster: &Cluster) {
        // These messages show that nothing else follows the earlier ones.
        self.grow(cluster);
        Runtime::new().expect("threads").block_on(cluster.consume_large("check", 0..self.len));
    }
}
