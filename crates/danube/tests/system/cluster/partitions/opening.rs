//! A client's first producer finds the partitions and their owners without a lookup.

use super::{Cluster, JOBS};
use crate::observe::discovery_calls;

#[tokio::test(flavor = "multi_thread")]
async fn a_named_exclusive_producer_opens_through_any_broker_without_a_lookup() {
    let mut cluster = Cluster::start();
    cluster.create_jobs("--partitions 3");
    cluster.ok("topics create plain --intent event_stream");
    assert_eq!(cluster.spread(), [1, 1, 1]);
    for at in 0..3 {
        cluster.ctl_target = at;
        cluster.until("the topics are replicated", |cluster| {
            cluster.ok("topics list").contains("/default/plain")
        });
    }
    let lookups = || cluster.nodes.iter().map(discovery_calls).sum::<u64>();
    for at in 0..3 {
        for (topic, partitions) in [(JOBS, 3), ("/default/plain", 1)] {
            // A client looks up if a broker is slow, so a busy machine gets several attempts.
            let mut counts = Vec::new();
            while counts.last() != Some(&0) {
                assert!(counts.len() < 5, "lookups of {topic} through broker {at}: {counts:?}");
                let client = cluster.client(at);
                let before = lookups();
                let producer = client.producer(topic).name("p").exclusive().open().await;
                let producer = producer.expect("opened");
                assert_eq!(producer.partition_count(), partitions);
                for _ in 0..partitions {
                    producer.send("m", None).await.expect("stored");
                }
                producer.close().await.expect("closed");
                counts.push(lookups() - before);
            }
        }
    }
}
