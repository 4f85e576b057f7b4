//! A copy of a broker that still runs does not repeat the work of the original.

use crate::harness::Node;
use crate::puller::{Puller, ctl};

#[tokio::test(flavor = "multi_thread")]
async fn the_schedules_of_a_copy_wait_until_their_topic_is_resumed() {
    let node = Node::start();
    ctl(&node, "topics create jobs --intent task_queue");
    ctl(&node, "tasks schedule jobs tick --every 1s -m tick");
    let backups = tempfile::tempdir().expect("a directory");
    let url = format!("file://{}", backups.path().display());
    ctl(&node, &format!("cluster backup --to {url}"));

    let mut copy = Node::start_with(&["--restore-from", &url, "--restore-owner", "stays"]);
    copy.terminate();
    copy.restart();
    let is_due = |node: &Node| {
        let listed = ctl(node, "tasks schedules jobs -o json");
        let listed: serde_json::Value = serde_json::from_str(&listed).expect("JSON");
        listed["schedules"][0]["next"].as_u64().is_some_and(|next| next > 0)
    };
    assert!(is_due(&node) && !is_due(&copy));
    ctl(&copy, "topics purge jobs --yes");
    ctl(&copy, "topics resume jobs");
    assert!(is_due(&copy));
    assert_eq!(Puller::connect(&copy).await.take("/default/jobs", 1).await.len(), 1);
}
