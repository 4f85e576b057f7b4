//! A worker that does what each payload says, and checks of its tasks' results.

use crate::workers::{JOBS, LONG_TIME};
use danube_sdk::{
    Client, Error, MessageId, NewMessage, Outcome, Park, Task, TaskError, TaskResult, Worker,
    WorkerBuilder,
};
use std::time::Duration;

/// Does what the payload says. A number returns that many bytes, and other text is echoed.
pub async fn obey(task: Task) -> Result<Outcome, Box<dyn std::error::Error + Send + Sync>> {
    let text = String::from_utf8(task.payload().to_vec())?;
    match text.as_str() {
        "nothing" => {}
        "fail" => return Err(format!("attempt {}", task.attempt()).into()),
        "flaky" if task.attempt() == 1 => return Err("not yet".into()),
        "permanent" => {
            task.progress("half", None).await?;
            return Err(permanent_error().into());
        }
        "panic" => panic!("out of {text}"),
        "hang" => std::future::pending::<()>().await,
        "ask" => match task.answer() {
            None => return Ok(Outcome::Park(Park::new("may I?"))),
            Some(answer) => task.set_result(TaskResult::text(String::from_utf8(answer)?)),
        },
        "confirm" => match task.approved() {
            None => return Ok(Outcome::Park(Park::yes_or_no("may I?"))),
            Some(approved) => task.set_result(TaskResult::json(&approved)?),
        },
        text => match text.parse::<usize>() {
            Ok(len) => return Ok(Outcome::Reply(vec![b'x'; len].into())),
            Err(_) => task.set_result(TaskResult::json(&text)?),
        },
    }
    Ok(Outcome::Done)
}

pub fn permanent_error() -> TaskError {
    TaskError::new("Gone", "no customer").with_traceback("line 1\nline 2").permanent()
}

pub fn builder(client: &Client) -> WorkerBuilder {
    client.worker(JOBS, "workers").concurrency(16).retries(1).backoff(Duration::from_millis(10))
}

pub async fn worker(client: &Client) -> Worker {
    builder(client).start(obey).await.expect("starts")
}

pub async fn submit(client: &Client, text: &str) -> MessageId {
    client.submit(JOBS, NewMessage::new(text.to_owned())).await.expect("stored")
}

pub async fn echoed(client: &Client, id: &MessageId) -> String {
    let result = client.result(id, LONG_TIME).await.expect("succeeds").expect("a result");
    assert_eq!(result.content_type(), "application/json");
    result.parse_json().expect("JSON")
}

pub async fn failure(client: &Client, id: &MessageId) -> TaskError {
    match client.result(id, LONG_TIME).await {
        Err(Error::TaskFailed { state, error, .. }) if state == "dead_lettered" => error,
        other => panic!("{id}: {other:?}"),
    }
}

/// A task that succeeded at its second attempt, and one that failed permanently.
pub struct Finished {
    pub done: MessageId,
    pub dead: MessageId,
}

impl Finished {
    /// Runs both tasks, and stops their worker.
    pub async fn run(client: &Client) -> Finished {
        let worker = worker(client).await;
        let finished = Finished {
            done: submit(client, "flaky").await,
            dead: submit(client, "permanent").await,
        };
        finished.check(client).await;
        worker.close(LONG_TIME).await;
        finished
    }

    pub async fn check(&self, client: &Client) {
        assert_eq!(echoed(client, &self.done).await, "flaky");
        assert_eq!(failure(client, &self.dead).await, permanent_error());
        let done = client.task(&self.done).await.expect("found");
        let attempts = done
            .history
            .iter()
            .map(|attempt| (attempt.number, attempt.error.as_ref().map(TaskError::message)));
        assert_eq!(attempts.collect::<Vec<_>>(), [(1, Some("not yet")), (2, None)]);
        assert!(
            done.history.iter().all(|attempt| (1..=attempt.ended_ms).contains(&attempt.started_ms)),
            "{done:?}"
        );
        let dead = client.task(&self.dead).await.expect("found");
        assert_eq!((dead.history.len(), dead.progress.as_str()), (1, "half"), "{dead:?}");
    }
}
