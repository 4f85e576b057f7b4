//! Suspects and retry delays, through the Rust SDK.

use super::{JOBS, LONG_TIME, start};
use crate::wire::within;
use danube_sdk::{NewMessage, Outcome, Task, TaskError, TaskResult};
use std::time::Duration;

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_delay_replaces_the_backoff_and_the_last_attempt_is_known() {
    let (_node, client) = start().await;
    let builder = client.worker(JOBS, "workers").retries(1).backoff(60 * LONG_TIME);
    let worker = builder.start(|task: Task| async move {
        if !task.is_last_attempt() {
            return Err(TaskError::new("Retry", "busy").retry_after(Duration::ZERO).into());
        }
        task.set_result(TaskResult::json(&task.attempt())?);
        Ok(Outcome::Done)
    });
    let _worker = worker.await.expect("starts");
    let id = client.submit(JOBS, NewMessage::new("call")).await.expect("stored");
    let result = client.result(&id, LONG_TIME).await.expect("succeeds").expect("a result");
    assert_eq!(result.payload(), "2");
}

/// A suspect stops all workers of its process, so this test runs itself in another.
#[test]
fn suspects_run_one_at_a_time_and_may_wait_for_subtasks() {
    const IS_CHILD: &str = "DANUBE_TEST_IS_CHILD";
    if std::env::var_os(IS_CHILD).is_some() {
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        return runtime.block_on(run_suspects());
    }
    let name = "tasks::workers::suspects_run_one_at_a_time_and_may_wait_for_subtasks";
    let mut child = std::process::Command::new(std::env::current_exe().expect("a path"));
    let output = child.args(["--exact", name]).env(IS_CHILD, "1").output().expect("starts");
    assert!(String::from_utf8_lossy(&output.stdout).contains(" 1 passed"), "{output:?}");
}

async fn run_suspects() {
    let (_node, client) = start().await;
    let builder = || {
        let builder = client.worker(JOBS, "workers").concurrency(4);
        builder.retries(1).backoff(Duration::from_millis(10))
    };
    let (report_start, mut started) = tokio::sync::mpsc::channel(8);
    let hanging = builder().start(move |task: Task| {
        let report_start = report_start.clone();
        async move {
            report_start.send(task).await?;
            std::future::pending().await
        }
    });
    let hanging = hanging.await.expect("starts");
    let mut ids = Vec::new();
    let mut tasks = Vec::new();
    for text in ["plain", "plain", "parent"] {
        ids.push(client.submit(JOBS, NewMessage::new(text)).await.expect("stored"));
        tasks.push(within("a task", started.recv()).await.expect("the worker is running"));
    }
    // The leases expire, which makes the tasks suspects. Any consumer can shorten them.
    client.submit("other", NewMessage::default()).await.expect("stored");
    let consumer = client.consumer("other", "any").subscribe().await.expect("subscribes");
    for task in &tasks {
        let expiry = async {
            while consumer.extend(task, Duration::from_millis(1)).await.is_ok() {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        within("the lease to expire", expiry).await;
    }
    hanging.close(Duration::ZERO).await;

    let alone = std::sync::Arc::new(tokio::sync::Mutex::new(()));
    let waiter = client.clone();
    let worker = builder().start(move |task: Task| {
        let alone = alone.clone();
        let client = waiter.clone();
        async move {
            if task.payload() == "plain" {
                let _alone = alone.try_lock()?;
                task.progress("running", None).await?;
            } else if task.payload() == "parent" {
                let child = task.submit(JOBS, NewMessage::new("child")).await?;
                client.result(&child, LONG_TIME).await?;
            }
            Ok(Outcome::Done)
        }
    });
    let _worker = worker.await.expect("starts");
    for id in ids {
        assert_eq!(client.result(&id, LONG_TIME).await, Ok(None));
    }
}
