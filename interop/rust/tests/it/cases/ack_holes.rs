//! When all messages but one are acked, only that message is redelivered after a restart.

use super::*;
use crate::clients::*;
use danube_client::SubType;

const COUNT: usize = 1_000;
const HOLE: usize = 7;

async fn only_the_unacked_message_is_redelivered(kill: bool) {
    let mut broker = task_queue("--ack-timeout-ms 300000").await;
    let producer = reliable_producer(&broker.client().await, TOPIC, "p").await;
    let spec = ConsumerSpec::new(TOPIC, SUB, SubType::Shared, "c");
    let mut inbox = spec.open(&broker.client().await).await;
    let publishing = async {
        let sends = numbered("m", COUNT);
        send_all(&producer, &sends).await;
    };
    let consuming = async {
        for number in 0..COUNT {
            let message = inbox.next().await;
            assert_eq!(text(&message), format!("m-{number}"));
            if number != HOLE {
                inbox.ack(&message).await;
            }
        }
    };
    tokio::join!(publishing, consuming);
    inbox.close().await;
    if kill {
        broker.kill().await;
    } else {
        broker.terminate().await;
    }
    broker.restart().await;
    let mut inbox = spec.open(&broker.client().await).await;
    assert_eq!(text(&inbox.take().await), format!("m-{HOLE}"));
    inbox.assert_no_message().await;
}

#[tokio::test]
async fn after_a_graceful_shutdown() {
    only_the_unacked_message_is_redelivered(false).await;
}

#[tokio::test]
async fn after_a_kill_right_after_the_last_ack() {
    only_the_unacked_message_is_redelivered(true).await;
}
