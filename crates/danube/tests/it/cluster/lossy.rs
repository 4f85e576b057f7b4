//! A network that stays bad.

use super::faults::{Fault, Faults};
use crate::wire::within;
use tokio::runtime::Runtime;

const JOBS: &str = "/default/jobs";
/// So many messages of so many bytes never pass before a connection breaks.
const COUNT: u8 = 200;
const LEN: usize = 50_000;

#[test]
fn a_move_goes_on_with_what_has_arrived_when_its_connection_breaks() {
    let (cluster, faults) = Faults::start(true);
    cluster.ok(&format!("topics create {JOBS} --intent task_queue"));
    cluster.ok(&format!("topics create-subscription {JOBS} -s workers"));
    let (runtime, owner) = (Runtime::new().expect("threads"), cluster.owner(JOBS));
    let client = cluster.client(owner);
    runtime.block_on(async {
        let producer = client.producer(JOBS).open().await.expect("opens");
        for number in 0..COUNT {
            producer.send(vec![number; LEN], None).await.expect("is stored");
        }
    });
    faults.set(&cluster, owner, Fault::Lossy(&[1, 2].map(|step| (owner + step) % 3), 1));
    cluster.until("it has moved", |it| {
        let stays = it.owner(JOBS) == owner;
        if stays && it.json("brokers moves")["total"] == 0 {
            // It may be refused, and does not wait for long.
            it.ctl(&format!("topics unload {JOBS}"));
        }
        !stays
    });
    faults.set(&cluster, owner, Fault::None);
    assert!(
        cluster.nodes[owner].stderr().contains("cannot move a topic yet"),
        "no connection broke"
    );
    runtime.block_on(async {
        let consumer = client.consumer(JOBS, "workers").subscribe().await.expect("subscribes");
        for number in 0..COUNT {
            let message = within("a message", consumer.next()).await.expect("it comes");
            assert_eq!(message.offset(), u64::from(number));
            assert!(message.payload() == vec![number; LEN], "message {number} is another one");
            consumer.ack(&message).await.expect("is finished");
        }
    });
    let described = cluster.json(&format!("topics describe {JOBS}"));
    assert_eq!(described["subscriptions"][0]["backlog"], 0, "nothing came twice");
}
