//! Programs written against 5f07a24: generated clients without a type argument, `Session`, and tasks.

use danube_sdk::{Client, NewMessage, Outcome, Priority, Task};
use danube_wire::connect::{self, Connector, Token};
use danube_wire::proto::control::CreateTopicRequest;
use danube_wire::proto::control::control_client::ControlClient;
use danube_wire::proto::stream::stream_client::StreamClient;
use danube_wire::proto::stream::{ClientFrame, Credit, Settle, Settled};
use std::time::Duration;
use tonic::codegen::StdError;
use tonic::transport::Endpoint;

const TOPIC: &str = "/default/jobs";

#[derive(Debug, Clone)]
struct Clients {
    control: ControlClient,
    streams: StreamClient,
}

pub async fn generated_clients(url: &str) -> Result<(), StdError> {
    let plain = Endpoint::from_shared(url.to_owned())?.connect().await?;
    let mut clients = Clients {
        control: Connector::default().connect(url).await.map(ControlClient::new)?,
        streams: StreamClient::new(connect::over(plain, Some(Token::fixed("unused"))))
            .max_decoding_message_size(1 << 20),
    };
    let intent = Some("task_queue".into());
    let create = CreateTopicRequest { name: TOPIC.into(), intent, ..Default::default() };
    clients.control.create_topic(create).await?;
    let frame = ClientFrame {
        credits: vec![Credit { consumer: 1, messages: 1, bytes: 1 }],
        settles: vec![Settle { queue: 4, id: 9, ..Default::default() }],
        ..Default::default()
    };
    let mut frames = clients.streams.session(futures::stream::iter([frame])).await?.into_inner();
    let (stale, extended, failure) = Default::default();
    let expected = Settled { queue: 4, id: 9, stale, extended, failure, has_left: true };
    assert_eq!(frames.message().await?.ok_or("no frame")?.settled, [expected]);
    Ok(())
}

pub async fn sdk(url: &str) -> Result<(), StdError> {
    let client = Client::builder(url).connect().await?;
    let (done, mut payloads) = tokio::sync::mpsc::channel(1);
    let worker = client.worker(TOPIC, "workers").concurrency(2).start(move |task: Task| {
        let done = done.clone();
        async move {
            task.progress("half", None).await?;
            done.send(task.payload()).await?;
            Ok(Outcome::Done)
        }
    });
    let worker = worker.await?;
    client.submit(TOPIC, NewMessage::new("report").priority(Priority::High)).await?;
    assert_eq!(payloads.recv().await.ok_or("the worker ended")?, "report");
    worker.close(Duration::from_secs(60)).await;
    Ok(())
}
