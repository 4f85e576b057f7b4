//! A program written against e5eacec0: a session that defers a task, continues, and takes a signal
//! in its successor.

use danube_sdk::{
    Client, NewMessage, Outcome, Park, Step, Task, TaskEnd, TaskFilter, TaskName, TaskResult,
};
use std::time::Duration;
use tonic::codegen::StdError;

const CHATS: &str = "/default/chats";
const ARCHIVES: &str = "/default/archives";
const WAIT: Duration = Duration::from_secs(60);

async fn chat(task: Task) -> Result<Outcome, StdError> {
    let log = task.steps().await?;
    if task.payload() == "first" {
        let archive = NewMessage::new(task.task_name().ok_or("no name")?.to_owned());
        task.record(0, Step::defer("archive", ARCHIVES, archive, &[TaskEnd::Done])).await?;
        task.record_with_ack(1, Step::continue_with(NewMessage::new("second"))).await?;
        return Ok(Outcome::Done);
    }
    let signals = log.signals();
    let Some(last) = signals.iter().find(|signal| signal.name == "bye") else {
        return Ok(Outcome::Park(Park::for_signals(&["bye"], log.seen())));
    };
    task.record_with_ack(log.next_index(), Step::take(last)).await?;
    task.set_result(TaskResult::json(&signals.len())?);
    Ok(Outcome::Done)
}

pub async fn session(url: &str) -> Result<(), StdError> {
    let client = Client::builder(url).connect().await?;
    let name = TaskName::new(CHATS, "ann");
    let hello = TaskResult::text("hello");
    let started =
        client.signal_with_start(&name, "note", hello, None, NewMessage::new("first")).await?;
    let repeated = client.submit_named(&name, NewMessage::new("ignored")).await?;
    assert_eq!((started.is_new, repeated.is_new), (true, false));
    assert_eq!(repeated.task, started.task);
    let page = client.task_page(&TaskFilter::new(CHATS).task_name("ann"), None).await?;
    assert_eq!((page.tasks.len(), page.next_cursor), (1, None));

    let worker = client.worker(CHATS, "workers").start(chat).await?;
    client.signal(&name, "bye", TaskResult::text("bye"), Some("last")).await?;
    let result = client.result(&name, WAIT).await?.ok_or("no result")?;
    assert_eq!(result.parse_json::<usize>()?, 2, "the successor has both signals");

    let archives = client.consumer(ARCHIVES, "workers").subscribe().await?;
    let deferred = archives.next().await?;
    assert_eq!(deferred.payload(), "ann");
    assert_eq!(deferred.attribute("x-danube-parent-end"), Some("done"));
    worker.close(WAIT).await;
    Ok(())
}
