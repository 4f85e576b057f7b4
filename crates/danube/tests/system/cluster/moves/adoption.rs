//! The target of a move adopts the owner's sealed segments, and then does not depend on the owner.

use crate::cluster::Cluster;
use crate::workers::JOBS;
use std::os::unix::fs::FileExt;

impl Cluster {
    fn adoptions_at(&self, at: usize) -> usize {
        self.nodes[at].stderr().matches("adopted the sealed segments of moving topics").count()
    }

    fn move_jobs_by_adoption(&self, to: usize) {
        self.until_healthy();
        let before = self.adoptions_at(to);
        self.move_jobs_to(to);
        self.until("the target has adopted segments", |cluster| cluster.adoptions_at(to) > before);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn segments_adopted_from_replicas_outlive_both_brokers() {
    move_there_and_back(Cluster::start()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn segments_adopted_in_a_shared_directory_outlive_both_brokers() {
    let mut cluster = Cluster::start();
    cluster.share_storage();
    move_there_and_back(cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_copies_the_messages_if_the_shared_directory_has_damaged_them() {
    let mut cluster = Cluster::start();
    cluster.share_storage();
    cluster.ok(&format!("topics create {JOBS} --intent audit_log --persistence tier"));
    let owner = cluster.owner(JOBS);
    cluster.publish_large(0..15).await;
    cluster.until_healthy();
    let held = cluster.hold_move(JOBS, "move.before_adoption");

    let segments = cluster.home.path().join(format!("shared/broker-{}/data", cluster.ids[owner]));
    for entry in std::fs::read_dir(segments).expect("segments are uploaded") {
        let path = entry.expect("listed").path();
        // An upload in progress may have been renamed.
        if let Ok(file) = std::fs::OpenOptions::new().write(true).open(path) {
            file.write_all_at(b"rot", 20_000).expect("written");
        }
    }
    held.release(&cluster);
    cluster.until("the topic has moved", |cluster| cluster.owner(JOBS) != owner);
    cluster.consume_large("workers", 0..15).await;
    assert!(cluster.nodes[owner].stderr().contains("copying the messages"));
}

async fn move_there_and_back(mut cluster: Cluster) {
    cluster.ok(&format!("topics create {JOBS} --intent audit_log --persistence tier"));
    let home = cluster.owner(JOBS);
    let away = (home + 1) % 3;
    cluster.publish_large(0..15).await;
    cluster.consume_large("workers", 0..5).await;
    cluster.move_jobs_by_adoption(away);
    cluster.publish_large(15..20).await;
    cluster.consume_large("workers", 5..10).await;
    cluster.move_jobs_by_adoption(home);

    let remote_log = cluster.home.path().join(format!("shared/broker-{}", cluster.ids[away]));
    cluster.lose_disk(away);
    cluster.nodes[away].restart();
    cluster.remove_predecessor(away);
    if remote_log.exists() {
        std::fs::remove_dir_all(remote_log).expect("removed");
    }
    cluster.publish_large(20..21).await;
    cluster.consume_large("after-the-move", 0..21).await;

    cluster.until_healthy();
    cluster.lose_disk(home);
    cluster.until("the topic has failed over", |cluster| cluster.owner(JOBS) != home);
    cluster.consume_large("workers", 10..21).await;
    cluster.consume_large("after-the-failover", 0..21).await;
}

#[derive(Clone, Copy, PartialEq)]
enum Victim {
    Owner,
    Target,
}

#[tokio::test(flavor = "multi_thread")]
async fn the_owner_is_killed_during_an_adoption() {
    kill_during_adoptions(Victim::Owner).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_target_is_killed_during_an_adoption() {
    kill_during_adoptions(Victim::Target).await;
}

async fn kill_during_adoptions(victim: Victim) {
    let (mut cluster, _) = Cluster::replicated("audit_log");
    for (round, point) in ["move.before_adoption", "move.after_adoption"].into_iter().enumerate() {
        let first = 5 * round;
        cluster.publish_large(first..first + 4).await;
        cluster.until_healthy();
        let held = cluster.hold_move(JOBS, point);
        // The offered checkpoint has neither this message nor these acks.
        cluster.publish_large(first + 4..first + 5).await;
        cluster.consume_large("workers", 2 * round..2 * round + 2).await;

        let killed = if victim == Victim::Owner { cluster.owner(JOBS) } else { held.at };
        cluster.nodes[killed].kill();
        cluster.avoid(killed);
        // The adoption goes on during the failover.
        cluster.set_fault_points(&[]);
        cluster.until("a live broker has the topic", |cluster| cluster.owner(JOBS) != killed);
        cluster.nodes[killed].restart();
        held.release(&cluster);
        cluster.until_healthy();
        // That broker's log has what the interrupted move has left.
        cluster.move_jobs_to(killed);
        cluster.consume_large(&format!("round-{round}"), 0..first + 5).await;
    }
    cluster.consume_large("workers", 4..10).await;
}
