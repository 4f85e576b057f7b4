//! A program written against e7afb8c6: a handler that emits, records a step and waits for a signal.

use danube_sdk::{Client, NewMessage, Outcome, Park, Step, Task, TaskResult};
use std::time::Duration;
use tonic::codegen::StdError;

const TOPIC: &str = "/default/letters";
const WAIT: Duration = Duration::from_secs(60);

async fn draft(task: Task) -> Result<Outcome, StdError> {
    let log = task.steps().await?;
    if log.named("step", "draft").next().is_none() {
        task.emit("draft", &["Dear Ann"]).await?;
        task.record(log.next_index(), Step::new("draft", TaskResult::text("Dear Ann"))).await?;
    }
    let Some(signal) = log.named("signal", "approval").next() else {
        return Ok(Outcome::Park(Park::for_steps("waiting for approval", log.seen())));
    };
    task.set_result(TaskResult::json(&signal.value.parse_json::<bool>()?)?);
    Ok(Outcome::Done)
}

pub async fn steps(url: &str) -> Result<(), StdError> {
    let client = Client::builder(url).connect().await?;
    let worker = client.worker(TOPIC, "workers").start(draft).await?;
    let id = client.submit(TOPIC, NewMessage::new("Ann")).await?;
    client.signal(&id, "approval", TaskResult::json(&true)?, None).await?;
    let result = client.result(&id, WAIT).await?.ok_or("no result")?;
    assert!(result.parse_json::<bool>()?);

    assert_eq!(client.steps(&id).await?.named("step", "draft").count(), 1);
    let events = client.output(&id, None).await?;
    let chunks: Vec<String> = events.into_iter().flat_map(|event| event.chunks).collect();
    assert_eq!(chunks, [r#""Dear Ann""#]);
    worker.close(WAIT).await;
    Ok(())
}
