//! Leases without a stream, through `danube.queue.v1`.

use crate::harness::Node;
use crate::puller::{ACK, LEASE_MS, Puller, ctl, extend, request, submit, topic_of};
use crate::wire::{Wire, within};
use crate::workers::{JOBS, start};
use danube_wire::connect::{Connector, Credentials, Token};
use danube_wire::proto::queue::queues_client::QueuesClient;
use danube_wire::proto::queue::settlement::Action;
use danube_wire::proto::queue::{Leased, Nack, PublishRequest, PullRequest};
use std::time::Duration;
use tonic::Code;

fn sorted_topics(messages: &[Leased]) -> Vec<&str> {
    let mut topics: Vec<_> = messages.iter().map(topic_of).collect();
    topics.sort_unstable();
    topics
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_survives_a_crash_and_its_receipt_is_stale_once_it_has_expired() {
    let (mut node, client) = start().await;
    submit(&client, JOBS, 3).await;
    let first = Puller::connect(&node).await.pull(JOBS, 2, 0).await;
    assert_eq!((first.len(), first[0].attempt, first[0].lease_ms), (2, 1, LEASE_MS));
    node.kill();
    node.restart();
    let puller = Puller::connect(&node).await;
    assert_eq!(puller.pull(JOBS, 10, 0).await.len(), 1);
    assert!(ctl(&node, "tasks get jobs@0").contains("pull"));
    assert_eq!(puller.settle(&first[..1], extend(1)).await.unwrap(), [false]);
    let again = puller.take(JOBS, 1).await;
    assert_eq!((&again[0].id, again[0].attempt), (&first[0].id, 2));
    assert_eq!(puller.settle(&first, ACK).await.unwrap(), [true, false]);
    for action in [Action::Nack(Nack::default()), extend(0)] {
        assert_eq!(puller.settle(&first, action).await.unwrap(), [true, true]);
    }
    assert_eq!(puller.settle(&again, ACK).await.unwrap(), [false]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pull_whose_caller_has_left_takes_nothing() {
    let (node, client) = start().await;
    let puller = Puller::connect(&node).await;
    assert_eq!(puller.pull(JOBS, 1, 0).await, []);
    for topic in [JOBS, "/default/*"] {
        let abandoned =
            tokio::time::timeout(Duration::from_millis(200), puller.pull(topic, 1, 60_000));
        abandoned.await.expect_err("the queue is empty");
    }
    // This call follows the cancellations on their connection.
    assert_eq!(puller.pull(JOBS, 1, 50).await, []);
    submit(&client, JOBS, 1).await;
    assert_eq!(puller.take(JOBS, 1).await[0].attempt, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pattern_finds_new_and_unloaded_queues_and_a_bad_request_changes_nothing() {
    let (node, client) = start().await;
    let puller = Puller::connect(&node).await;
    let mut all = Vec::new();
    for topic in ["/default/a/jobs", "/default/b/jobs", "/default/a/jobs"] {
        let (pulled, ()) =
            tokio::join!(puller.take("/default/*/jobs", 1), submit(&client, topic, 1));
        assert_eq!(pulled[0].id.as_ref().unwrap().topic, topic);
        all.extend(pulled);
        ctl(&node, &format!("topics unload {topic}"));
    }
    let malformed = [&all[..], &[Leased::default()]].concat();
    assert_eq!(puller.settle(&malformed, ACK).await.unwrap_err().code(), Code::InvalidArgument);
    let other = || request("/default/other");
    for request in [
        PullRequest { max: 1_001, ..other() },
        PullRequest { wait_ms: 60_001, ..other() },
        PullRequest { lease_ms: u64::MAX, ..other() },
        PullRequest { subscription: String::new(), ..other() },
    ] {
        assert_eq!(puller.0.clone().pull(request).await.unwrap_err().code(), Code::InvalidArgument);
    }
    assert!(!ctl(&node, "topics list").contains("other"));
    ctl(&node, "topics delete /default/b/jobs --yes");
    assert_eq!(puller.settle(&all, ACK).await.unwrap(), [false, true, false]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_pull_gets_the_message_of_a_topic_that_is_created_meanwhile() {
    let (node, client) = start().await;
    let puller = Puller::connect(&node).await;
    // The first wait has no topic to watch, and the second has one.
    for topic in ["/default/a", "/default/b"] {
        let (pulled, ()) = tokio::join!(puller.pull("/default/*", 5, 60_000), async {
            assert_eq!(puller.pull("/default/*", 1, 200).await, []);
            submit(&client, topic, 1).await;
        });
        assert_eq!(sorted_topics(&pulled), [topic]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pattern_fails_only_if_all_its_topics_do() {
    let (node, client) = start().await;
    let puller = Puller::connect(&node).await;
    submit(&client, "/default/held", 1).await;
    let mut wire = Wire::connect(&node.addresses().broker).await;
    let exclusive = wire.subscribe("/default/held", "workers", "only").await.unwrap();
    let _stream = wire.receive(exclusive).await.unwrap();
    let refused = puller.0.clone().pull(request("/default/*")).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);

    submit(&client, JOBS, 1).await;
    assert_eq!(puller.settle(&puller.pull("/default/*", 5, 0).await, ACK).await.unwrap(), [false]);
    let (pulled, ()) = tokio::join!(puller.pull("/default/*", 5, 60_000), async {
        assert_eq!(puller.pull("/default/*", 1, 200).await, []);
        submit(&client, JOBS, 1).await;
    });
    assert_eq!(sorted_topics(&pulled), [JOBS]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_queues_of_a_pattern_take_turns_and_only_returned_messages_are_leased() {
    let (node, client) = start().await;
    let puller = Puller::connect(&node).await;
    let topics: Vec<_> = (10..50).map(|number| format!("/default/q/{number}")).collect();
    for topic in &topics {
        submit(&client, topic, 3).await;
    }
    submit(&client, &topics[7], 30).await;
    for (pattern, max) in [("/default/q/*", 1), ("/default/**", 2), ("/*/q/*", 4)] {
        let mut round = Vec::new();
        for _ in 0..40 / max {
            round.extend(puller.pull(pattern, max, 0).await);
        }
        assert_eq!(sorted_topics(&round), topics, "{pattern}");
    }
    // These go around the 39 queues whose messages are all leased.
    for count in [12, 12, 6, 0] {
        assert_eq!(puller.pull("/default/q/*", 12, 0).await.len(), count);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pattern_skips_forbidden_topics_and_one_forbidden_receipt_settles_none() {
    let node = Node::start_with(&["--auth-mode", "auto-tls"]);
    let file = |name: &str| node.data_dir().join("tls").join(name).display().to_string();
    let ca = file("ca.pem");
    let token = file("bootstrap_admin.token");
    let ok = |line: &str| ctl(&node, &format!("{line} --ca {ca} --token-file {token}"));
    for topic in ["/default/a", "/default/b"] {
        ok(&format!("topics create {topic} --intent task_queue"));
        ok(&format!("topics publish {topic} -m x"));
    }
    ok("security bindings create a --principal-type service_account --principal-name tenant \
        --roles consumer --scope topic --resource /default/a");
    let connect_as = async |token: String| {
        let ca = std::fs::read(&ca).ok();
        let token = Some(Token::fixed(token.trim()));
        let credentials = Credentials { ca, token, ..Credentials::default() };
        let connector = Connector { credentials, ..Connector::default() };
        Puller(QueuesClient::new(connector.connect(&node.addresses().broker).await.unwrap()))
    };
    let tenant = connect_as(ok("security tokens issue --subject tenant")).await;
    let admin = connect_as(std::fs::read_to_string(&token).unwrap()).await;

    let mut all = tenant.pull("/default/*", 10, 0).await;
    assert_eq!(sorted_topics(&all), ["/default/a"]);
    assert_eq!(tenant.pull("/default/*", 10, 100).await, []);
    all.extend(admin.take("/default/*", 1).await);
    for _ in 0..2 {
        assert_eq!(tenant.settle(&all, ACK).await.unwrap_err().code(), Code::PermissionDenied);
        all.reverse();
    }
    assert_eq!(admin.settle(&all, ACK).await.unwrap(), [false, false]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_cannot_publish_a_retry() {
    let (node, _) = start().await;
    let messages = vec![Default::default()];
    let request =
        PublishRequest { topic: JOBS.into(), messages, is_retry: true, ..Default::default() };
    let mut puller = Puller::connect(&node).await;
    let refused = within("a publish", puller.0.publish(request)).await.expect_err("refused");
    assert!(refused.message().contains("only a broker"), "{refused}");
}
