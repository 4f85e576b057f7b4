//! Topic moves over a network that keeps resetting connections.

use super::faults::{Fault, Faults};
use crate::wire::within;
use tokio::runtime::Runtime;

const JOBS: &str = "/default/jobs";
const COUNT: u8 = 200;
const LEN: usize = 50_000;
/// One connection carries only a fifth of the messages, so a move ends only if it resumes its copy.
const CONNECTION_BYTES: i64 = 2_000_000;

#[test]
fn a_topic_move_resumes_after_a_connection_reset() {
    let (cluster, faults) = Faults::start(true);
    // The target would adopt a replicated backlog instead of receiving it.
    cluster.ok(&format!("topics create {JOBS} --intent task_queue --persistence wal"));
    cluster.ok(&format!("topics create-subscription {JOBS} -s workers"));
    let runtime = Runtime::new().expect("threads");
    let owner = cluster.owner(JOBS);
    let client = cluster.client(owner);
    runtime.block_on(async {
        let producer = client.producer(JOBS).open().await.expect("opens");
        for number in 0..COUNT {
            producer.send(vec![number; LEN], None).await.expect("is stored");
        }
    });
    faults.set(&cluster, owner, Fault::ResetsAfter(CONNECTION_BYTES));
    cluster.until("the topic has moved", |cluster| {
        // In the other order, a move that ends in between would be followed by a move back.
        let is_moving = cluster.json("brokers moves")["total"] != 0;
        let stays = cluster.owner(JOBS) == owner;
        if stays && !is_moving {
            // The command may be rejected or time out. It is then retried.
            cluster.ctl(&format!("topics unload {JOBS}"));
        }
        !stays
    });
    faults.set(&cluster, owner, Fault::None);
    // A repeated command may have started a second move.
    cluster.until_moves_finish();
    assert!(
        cluster.nodes[owner].stderr().contains("cannot move a topic yet"),
        "no connection was reset"
    );
    runtime.block_on(async {
        let consumer = client.consumer(JOBS, "workers").subscribe().await.expect("subscribes");
        for number in 0..COUNT {
            let message = within("a message", consumer.next()).await.expect("received");
            assert_eq!(message.offset(), u64::from(number));
            assert!(
                message.payload() == vec![number; LEN],
                "message {number} has the wrong payload"
            );
            consumer.ack(&message).await.expect("is finished");
        }
    });
    let described = cluster.json(&format!("topics describe {JOBS}"));
    assert_eq!(described["subscriptions"][0]["backlog"], 0, "no message was duplicated");
}
