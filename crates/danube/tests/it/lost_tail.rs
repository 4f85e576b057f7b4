//! A broker whose journal has lost its last writes, as in a power loss.

use crate::harness::Node;
use crate::puller::{Puller, ctl};
use crate::queues::{Queues, batch};
use std::os::unix::fs::FileExt;

const EVENTS: &str = "/default/events";

/// Zeroes the journal from the frame of `payload` on.
fn cut_journal(node: &Node, payload: &str) {
    for entry in std::fs::read_dir(node.data_dir().join("wal")).expect("the log exists") {
        let path = entry.expect("an entry").path();
        if !path.to_string_lossy().ends_with(".log") {
            continue;
        }
        let mut head = vec![0; 64 << 10];
        let file = std::fs::File::options().read(true).write(true).open(&path).expect("opens");
        let len = file.read_at(&mut head, 0).expect("read");
        if let Some(at) = head.windows(payload.len()).position(|part| part == payload.as_bytes()) {
            return file.write_all_at(&vec![0; len - at], at as u64).expect("written");
        }
    }
    panic!("no journal file has `{payload}`");
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_offsets_are_logged_and_a_subscription_beyond_them_gets_new_messages() {
    let mut node = Node::start();
    ctl(&node, &format!("topics create {EVENTS} --intent event_stream"));
    let queues = Queues::connect(&node).await;
    queues.store(batch(EVENTS, &["kept-0", "kept-1"])).await;
    queues.store(batch(EVENTS, &["lost-2", "lost-3", "lost-4"])).await;
    ctl(&node, &format!("topics create-subscription {EVENTS} -s workers --start latest"));
    node.kill();
    cut_journal(&node, "lost-2");
    node.restart();

    Queues::connect(&node).await.store(batch(EVENTS, &["new"])).await;
    let received = Puller::connect(&node).await.take(EVENTS, 1).await;
    assert_eq!(received[0].message.as_ref().unwrap().payload, "new");
    node.terminate();
    let log = node.stderr();
    let line = log.lines().find(|line| line.contains("last messages are lost"));
    let fields = [EVENTS, "first_lost_offset=2", "last_lost_offset=4"];
    assert!(line.is_some_and(|line| fields.iter().all(|field| line.contains(field))), "{log}");
}
