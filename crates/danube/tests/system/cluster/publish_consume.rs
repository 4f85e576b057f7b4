//! `Stream/Publish` and `Stream/Consume` reach the topics of every broker through one broker.

use super::Cluster;
use crate::wire::within;
use danube_wire::connect::{Connector, Credentials, Token};
use danube_wire::proto::stream::stream_client::StreamClient;
use danube_wire::proto::stream::*;
use tokio::sync::mpsc;
use tonic::{Code, Streaming};

async fn client(cluster: &Cluster, token: &str) -> StreamClient {
    let ca = Some(std::fs::read(cluster.secret("ca.pem")).expect("the broker created the file"));
    let credentials = Credentials { ca, token: Some(Token::fixed(token)), ..Default::default() };
    let connector = Connector { credentials, ..Connector::default() };
    StreamClient::new(
        connector
            .connect(&cluster.nodes[0].addresses().broker)
            .await
            .expect("the broker is listening"),
    )
}

fn requests<T: Send>(first: T) -> (mpsc::Sender<T>, impl futures::Stream<Item = T>) {
    let (sender, mut receiver) = mpsc::channel(4);
    assert!(sender.try_send(first).is_ok());
    (sender, futures::stream::poll_fn(move |context| receiver.poll_recv(context)))
}

async fn next<T>(responses: &mut Streaming<T>) -> T {
    within("a response", responses.message()).await.expect("no error").expect("a response")
}

fn open(topics: &[String]) -> PublishRequest {
    let open = (0..).zip(topics).map(|(producer, topic)| OpenProducer {
        producer,
        topic: topic.clone(),
        producer_name: "p".into(),
        ..Default::default()
    });
    PublishRequest { open: open.collect(), ..Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_forwards_streams_with_the_permissions_of_the_client() {
    let mut cluster = Cluster::start_with_security(true);
    cluster.ctl_target = 0;
    cluster.ok(
        "security bindings create b --principal-type service_account --principal-name ann --roles \
         consumer --scope cluster",
    );
    let topics: Vec<String> = (0..3).map(|index| format!("/default/events{index}")).collect();
    for topic in &topics {
        cluster.ok(&format!("topics create {topic} --intent event_stream"));
    }
    for at in [2, 1, 0] {
        cluster.ctl_target = at;
        cluster.until("the topics are replicated", |cluster| {
            cluster.ok("topics list").contains(&topics[2])
        });
    }
    let remote = topics
        .iter()
        .position(|topic| cluster.owner(topic) != 0)
        .expect("the topics are spread over the brokers");
    let root =
        std::fs::read_to_string(cluster.secret("bootstrap_admin.token")).expect("the file exists");
    let mut root = client(&cluster, &root).await;
    let mut ann = client(&cluster, &cluster.ok("security tokens issue --subject ann")).await;

    let (_requests, outgoing) = requests(open(&topics[remote..=remote]));
    let refused = next(&mut ann.publish(outgoing).await.expect("admitted").into_inner()).await;
    assert!(refused.refusals[0].reason.contains("lacks Produce"), "{refused:?}");

    let (publishes, outgoing) = requests(open(&topics));
    let mut published = root.publish(outgoing).await.expect("admitted").into_inner();
    let mut acks = 0;
    while acks < topics.len() {
        let response = next(&mut published).await;
        assert_eq!(response.refusals, []);
        acks += response.acks.len();
        for ProducerOpened { producer, .. } in response.opened {
            let payload = topics[producer as usize].clone().into();
            let messages = vec![Message { payload, ..Default::default() }];
            let batches = vec![Batch { producer, first_sequence: 1, messages }];
            publishes.send(PublishRequest { batches, ..Default::default() }).await.expect("open");
        }
    }

    let subscribe = Subscribe {
        topic: topics[remote].clone(),
        subscription: "s".into(),
        consumer_name: "c".into(),
        start: Some(Position { at: Some(position::At::Earliest(true)) }),
        credit: Some(Credit { messages: 1, bytes: 1 << 20, ..Default::default() }),
        ..Default::default()
    };
    let (settles, outgoing) =
        requests(ConsumeRequest { subscribe: Some(subscribe), ..Default::default() });
    let mut consumed = ann.consume(outgoing).await.expect("admitted").into_inner();
    assert!(next(&mut consumed).await.subscribed.is_some());
    let ConsumeResponse { deliveries, epoch, .. } = next(&mut consumed).await;
    assert_eq!(deliveries[0].message.as_ref().expect("a message").payload, topics[remote]);
    let acks = vec![Range { first: 0, count: 1, attempt: 1, epoch }];
    settles.send(ConsumeRequest { id: 4, acks, ..Default::default() }).await.expect("open");
    assert_eq!(next(&mut consumed).await.settled, [Settled { id: 4, ..Default::default() }]);

    // When the owner dies, both streams end with a retryable error.
    let owner = cluster.owner(&topics[remote]);
    cluster.nodes[owner].kill();
    assert_eq!(next(&mut consumed).await.ended.expect("the end").why(), Refusal::Moved);
    let ended = within("the end", published.message()).await;
    assert_eq!(ended.expect_err("a status").code(), Code::Unavailable);
    let (_requests, outgoing) = requests(open(&topics[remote..=remote]));
    let refused = next(&mut root.publish(outgoing).await.expect("admitted").into_inner()).await;
    assert!(
        matches!(refused.refusals[0].refusal(), Refusal::Retry | Refusal::Moved),
        "{refused:?}"
    );
}
