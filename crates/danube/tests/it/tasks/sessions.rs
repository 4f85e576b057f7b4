//! Names, signal with start, and continuing through the Rust SDK.

use super::{LONG_TIME, start};
use danube_sdk::{NewMessage, Outcome, Park, Step, Task, TaskFilter, TaskName, TaskResult};

/// Appends one signal to its payload and continues, or returns the payload at a full stop.
async fn chat(task: Task) -> Result<Outcome, Box<dyn std::error::Error + Send + Sync>> {
    let log = task.steps().await?;
    let Some(signal) = log.signals().into_iter().find(|signal| !signal.is_taken) else {
        return Ok(Outcome::Park(Park::for_signals(&["word"], log.seen())));
    };
    task.record_with_ack(log.next_index(), Step::take(&signal)).await?;
    if signal.value.payload() == "." {
        assert_eq!(task.task_name(), Some("a/b@17"));
        return Ok(Outcome::Reply(task.payload()));
    }
    let next = NewMessage::new([task.payload(), signal.value.payload()].concat());
    task.record_with_ack(log.next_index() + 1, Step::continue_with(next)).await?;
    Ok(Outcome::Done)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_takes_each_signal_once_and_is_found_by_its_name() {
    let (_node, client) = start().await;
    let name = TaskName::new("jobs", "a/b@17");
    let prompt = || NewMessage::new(">");
    let first = client.signal_with_start(&name, "word", TaskResult::bytes("a"), None, prompt());
    let first = first.await.expect("started");
    assert!(first.is_new);
    for word in ["b", "b", "c", ".", "late"] {
        client.signal(&name, "word", TaskResult::bytes(word), Some(word)).await.expect("stored");
    }
    let _worker = client.worker("jobs", "workers").start(chat).await.expect("starts");
    let result = client.result(&first.task, LONG_TIME).await.expect("done").expect("a result");
    assert_eq!(result.payload(), ">abc");

    let kept = client.submit_named(&name, prompt()).await.expect("kept");
    assert!(!kept.is_new);
    let last = client.task("jobs@name:a/b@17").await.expect("known");
    assert_eq!(last.id, kept.task);
    assert_eq!(last.first_task, Some(first.task));
    assert_eq!(last.untaken_signals, [("word".to_owned(), 1)].into());
    let signals = client.steps(&name).await.expect("kept").signals();
    assert_eq!(Vec::from_iter(signals.iter().map(|signal| signal.is_taken)), [true, false]);

    let next = client.restart_named(&name, prompt()).await.expect("replaced");
    client.cancel_named(&name, None).await.expect("unfinished");
    client.result(&name, LONG_TIME).await.expect_err("cancelled");
    let page = client.task_page(&TaskFilter::new("jobs").task_name("a/b@17"), None).await;
    let ids = Vec::from_iter(page.expect("listed").tasks.into_iter().map(|task| task.id));
    assert_eq!(ids, [next.task]);
}
