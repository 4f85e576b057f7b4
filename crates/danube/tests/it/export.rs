//! The calls of the lakehouse exporter. `interop/lakehouse` tests the program itself.

use crate::puller::{Puller, ctl};
use crate::queues::{Queues, batch};
use crate::wire::within;
use crate::workers::start;
use danube_wire::proto::queue::{ExportRequest, ExportResponse, ListPartitionsRequest, Partition};
use tonic::Code;

const TOPIC: &str = "/default/exported";

pub(crate) async fn list(queues: &Queues, topic: &str) -> Vec<Partition> {
    let request = ListPartitionsRequest { topic: topic.into() };
    let listed = within("a listing", queues.0.clone().list_partitions(request)).await;
    listed.expect("listed").into_inner().partitions
}

pub(crate) async fn export(
    queues: &Queues,
    request: ExportRequest,
) -> Result<ExportResponse, Code> {
    let response = within("an export", queues.0.clone().export(request)).await;
    response.map(tonic::Response::into_inner).map_err(|status| status.code())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_moves_only_its_own_subscription_and_takes_no_job_from_the_first_worker() {
    let (node, _client) = start().await;
    let queues = Queues::connect(&node).await;
    queues.store(batch(TOPIC, &["a", "b", "c"])).await;
    let partition = list(&queues, TOPIC).await.remove(0);
    let request = || ExportRequest {
        partition: Some(partition.clone()),
        subscription: "lakehouse".into(),
        ..Default::default()
    };
    let read = export(&queues, ExportRequest { from: 1, max: 1, ..request() }).await.expect("read");
    assert_eq!((read.messages[0].offset, read.next, read.end, read.cursor), (1, 2, 3, 0));
    for (hold, cursor) in [(2, 2), (1, 1), (99, 3)] {
        let held = export(&queues, ExportRequest { hold: Some(hold), ..request() }).await;
        assert_eq!(held.map(|held| (held.cursor, held.messages.len())), Ok((cursor, 0)));
    }
    for name in ["workers", "lakehouses"] {
        let foreign = ExportRequest { subscription: name.into(), hold: Some(0), ..request() };
        assert_eq!(export(&queues, foreign).await, Err(Code::InvalidArgument));
    }
    let older = Some(Partition { created_at: 1, ..partition.clone() });
    let stale = ExportRequest { partition: older, ..request() };
    assert_eq!(export(&queues, stale).await, Err(Code::NotFound));
    ctl(&node, &format!("topics unsubscribe {TOPIC} --subscription lakehouse"));
    assert_eq!(export(&queues, request()).await, Err(Code::FailedPrecondition));
    ctl(&node, &format!("topics create-subscription {TOPIC} -s lakehouse --start earliest"));
    assert_eq!(export(&queues, request()).await.map(|anew| anew.cursor), Ok(0));
    assert_eq!(Puller::connect(&node).await.take(TOPIC, 3).await.len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_are_listed_by_name_and_by_pattern() {
    let (node, _client) = start().await;
    let queues = Queues::connect(&node).await;
    ctl(&node, "topics create /default/a/b --intent event_stream --partitions 2");
    for (topic, count) in [("a/b", 2), ("a/b-part-1", 1), ("a/*", 2), ("a", 0), ("c/**", 0)] {
        assert_eq!(list(&queues, &format!("/default/{topic}")).await.len(), count, "{topic}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_application_that_consumes_as_lakehouse_keeps_an_ordinary_subscription() {
    let (node, client) = start().await;
    let queues = Queues::connect(&node).await;
    queues.store(batch(TOPIC, &["before"])).await;
    let _consumer = client.consumer(TOPIC, "lakehouse").subscribe().await.expect("attached");
    let request = ExportRequest {
        partition: list(&queues, TOPIC).await.pop(),
        subscription: "lakehouse".into(),
        hold: Some(1),
        ..Default::default()
    };
    assert_eq!(export(&queues, request).await, Err(Code::FailedPrecondition));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_takes_over_from_the_shared_subscription_unless_that_is_ahead() {
    let (node, _client) = start().await;
    let queues = Queues::connect(&node).await;
    queues.store(batch(TOPIC, &["a", "b", "c"])).await;
    let partition = list(&queues, TOPIC).await.pop();
    for (subscription, hold, takes_over, expected) in [
        ("lakehouse", 2, false, vec!["lakehouse"]),
        ("lakehouse.a", 3, false, vec!["lakehouse", "lakehouse.a"]),
        ("lakehouse.a", 1, true, vec!["lakehouse", "lakehouse.a"]),
        ("lakehouse.a", 2, true, vec!["lakehouse.a"]),
    ] {
        let request = ExportRequest {
            partition: partition.clone(),
            subscription: subscription.into(),
            hold: Some(hold),
            takes_over,
            ..Default::default()
        };
        let held = export(&queues, request).await.expect("held");
        assert_eq!((held.cursor, held.has_taken_over), (hold, takes_over));
        let described = ctl(&node, &format!("topics describe {TOPIC} -o json"));
        let described: serde_json::Value = serde_json::from_str(&described).expect("JSON");
        let all = described["subscriptions"].as_array().expect("a list");
        assert_eq!(Vec::from_iter(all.iter().map(|one| one["name"].as_str().unwrap())), expected);
    }
}
