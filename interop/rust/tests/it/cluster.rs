//! Failover in a three-broker cluster, seen by a client that knows only the broker without topics.

use crate::broker::{Broker, own_loopback_address};
use crate::clients::*;
use danube_client::SubType;
use std::collections::BTreeSet;

const TOPIC: &str = "/default/jobs";

async fn broker_id(broker: &Broker) -> String {
    let listed = broker.ctl("brokers list").await;
    let line = listed.lines().find(|line| line.contains(broker.url()));
    line.and_then(|line| line.split(' ').next()).expect("the broker is listed").to_owned()
}

#[tokio::test]
async fn no_call_fails_while_owners_are_killed_in_turn() {
    kill_owners_in_turn([7650, 7651, 7652], true).await;
}

#[tokio::test]
async fn no_call_fails_while_owners_of_a_replicated_queue_are_killed() {
    kill_owners_in_turn([7653, 7654, 7655], false).await;
}

/// Kills the topic's owner four times. Set `KILLS=50` for a longer run.
async fn kill_owners_in_turn(raft_ports: [u16; 3], has_shared_storage: bool) {
    let seeds = raft_ports.map(|port| format!("{}:{port}", own_loopback_address()));
    let start = async |at: usize| {
        Broker::start_with(&["--raft-addr", &seeds[at], "--seed-nodes", &seeds.join(",")]).await
    };
    let (gateway, mut one, mut other) = tokio::join!(start(0), start(1), start(2));
    let shared = gateway.file("../shared");
    std::fs::create_dir(&shared).expect("created");
    let shared = shared.canonicalize().expect("the directory exists");
    gateway.ctl(&format!("brokers unload --broker-id {}", broker_id(&gateway).await)).await;
    if has_shared_storage {
        gateway.ctl(&format!("cluster storage shared-fs --root {}", shared.display())).await;
    }
    gateway.ctl(&format!("topics create {TOPIC} --intent task_queue --persistence tier")).await;

    // The producer uses the upstream client's default retry settings.
    let client = gateway.client().await;
    let mut producer =
        client.new_producer().with_topic(TOPIC).with_name("p").build().expect("valid options");
    within("the producer", producer.create()).await.expect("created");
    let mut inbox = ConsumerSpec::new(TOPIC, "s", SubType::Shared, "c").open(&client).await;
    let mut exchange = async |prefix: String| {
        let mut missing = BTreeSet::from_iter(numbered(&prefix, 5));
        send_all(&producer, &missing).await;
        while !missing.is_empty() {
            missing.remove(&text(&inbox.take().await));
        }
    };
    exchange("first".to_owned()).await;
    for kill in 0..std::env::var("KILLS").map_or(4, |kills| kills.parse().expect("a number")) {
        let is_first =
            gateway.ctl(&format!("topics describe {TOPIC}")).await.contains(&broker_id(&one).await);
        let owner = if is_first { &mut one } else { &mut other };
        tokio::join!(exchange(format!("during {kill}")), owner.kill());
        exchange(format!("after {kill}")).await;
        owner.restart().await;
    }
}
