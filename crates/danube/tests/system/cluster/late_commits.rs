//! A deletion or a release whose outcome was unknown reaches the catalog after a message was
//! acknowledged.

use super::Cluster;

const TEMPLATE: &str =
    "templates: [{pattern: /default/idle/*, intent: task_queue, expires_after_idle: 1s}]";
const AFTER: &str = "commit.after_late_proposal";
const BEFORE: &str = "commit.before_late_proposal";

impl Cluster {
    pub(super) fn set_fault_points(&self, points: &[&str]) {
        self.nodes.iter().for_each(|node| node.set_fault_points(points));
    }

    pub(super) fn times_reached(&self, point: &str) -> usize {
        self.nodes.iter().map(|node| node.times_reached(point)).sum()
    }

    /// Makes the topics below `/default/idle` task queues that expire after a second.
    pub(super) fn let_idle_queues_expire(&self) {
        let manifest = self.home.path().join("templates.yml");
        std::fs::write(&manifest, TEMPLATE).expect("written");
        self.ok(&format!("apply -f {}", manifest.display()));
    }

    /// Makes the changes that `actions` select fail, and holds their proposals back.
    fn delay_commits(&self, actions: &str) {
        let unknown = format!("commit.unknown_outcome={actions}");
        self.set_fault_points(&[&unknown, &format!("{BEFORE}=pause"), &format!("{AFTER}=off")]);
    }

    /// Publishes to `topic` before the delayed proposals arrive, and checks that it survives them.
    fn assert_survives_late_commit(&self, topic: &str) {
        self.until("a proposal is delayed", |cluster| {
            cluster.times_reached(BEFORE) > cluster.times_reached(AFTER)
        });
        self.ok(&format!("topics publish {topic} -m kept"));
        self.set_fault_points(&[&format!("{BEFORE}=off"), &format!("{AFTER}=off")]);
        self.until("the proposals have arrived", |cluster| {
            cluster.times_reached(BEFORE) <= cluster.times_reached(AFTER)
        });
        assert_eq!(self.payloads(topic), ["kept"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_expiry_or_deletion_takes_no_acknowledged_message() {
    const QUEUE: &str = "/default/idle/jobs";
    let mut cluster = Cluster::start();
    cluster.let_idle_queues_expire();
    cluster.delay_commits("return(expire_topics)");
    drop(cluster.client(0).producer(QUEUE).open().await.expect("opens"));
    cluster.assert_survives_late_commit(QUEUE);

    // The operator repeats a deletion that has failed, and then uses the name again.
    let delete = format!("topics delete {QUEUE} --yes");
    cluster.delay_commits("return(delete_topic)");
    cluster.refused(&delete, "may still happen");
    cluster.set_fault_points(&[&format!("{BEFORE}=pause")]);
    cluster.until(&delete, |cluster| cluster.ctl(&delete).code == 0);
    cluster.ok(&format!("topics create {QUEUE} --intent task_queue"));
    cluster.assert_survives_late_commit(QUEUE);

    // The queue is deleted, and the deletion of its empty dead-letter topic is late.
    let dead_letters = "/default/mails-dlq";
    cluster.ok("topics create /default/mails --intent task_queue");
    cluster.ctl_target = cluster.owner(dead_letters);
    cluster.delay_commits(&format!("return(topic:{dead_letters})"));
    cluster.ctl("topics delete /default/mails --yes");
    cluster.assert_survives_late_commit(dead_letters);
}

#[test]
fn a_late_release_leaves_the_limits_of_a_newer_named_task() {
    const QUEUE: &str = "/default/chats";
    let cluster = Cluster::start();
    let is_limited = |cluster: &Cluster| {
        cluster.ok(&format!("topics describe {QUEUE}")).contains("Named or continued tasks")
    };
    let purge = format!("topics purge {QUEUE} --yes");
    cluster.ok(&format!("topics create {QUEUE} --intent task_queue"));
    cluster.ok(&format!("topics create-subscription {QUEUE} -s workers"));
    cluster.ok(&format!("tasks submit {QUEUE} -m first --task-name ann"));
    cluster.ok(&purge);

    cluster.delay_commits("return(update_queue)");
    cluster.ok(&format!("topics configure {QUEUE} --queue keep_finished=1s"));
    cluster.until("the release is delayed", |cluster| cluster.times_reached(BEFORE) > 0);
    let submit = format!("tasks submit {QUEUE} -m second --task-name bob");
    cluster.until(&submit, |cluster| cluster.ctl(&submit).code == 0);
    cluster.set_fault_points(&[&format!("{BEFORE}=off"), &format!("{AFTER}=off")]);
    cluster.until("the releases have arrived", |cluster| {
        cluster.times_reached(BEFORE) <= cluster.times_reached(AFTER)
    });
    let subscribe = format!("topics create-subscription {QUEUE} -s analytics");
    cluster.refused(&subscribe, "only one subscription");
    assert!(is_limited(&cluster));

    cluster.ok(&purge);
    cluster.until(&subscribe, |cluster| cluster.ctl(&subscribe).code == 0);
}
