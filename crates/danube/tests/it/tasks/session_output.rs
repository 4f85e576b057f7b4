//! Reads of a session's output that begin with the predecessor of its current task.

use super::admin::wait_for_state;
use super::{JOBS, ScriptedWorker, ctl_ok, start};
use crate::wire::within;
use danube_sdk::{Client, NewMessage, Outcome, Step, TaskName};
use std::fmt::Display;

/// Returns all chunks up to the event `end`, and the kind of any `gap`.
async fn read_with_previous(client: &Client, task: impl Display) -> Vec<String> {
    let mut seen = Vec::new();
    let mut after = None;
    loop {
        let page = within("output", client.output_with_previous(&task, after.as_deref())).await;
        for event in page.expect("readable") {
            match event.kind.as_str() {
                "end" => return seen,
                "gap" => seen.push(event.kind),
                _ => seen.extend(event.chunks),
            }
            after = Some(event.id);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_begins_with_the_current_task_or_with_its_predecessor() {
    let (node, client) = start().await;
    let mut scripted = ScriptedWorker::start(&client, JOBS).await;
    let name = TaskName::new(JOBS, "ann");
    client.submit_named(&name, NewMessage::new("")).await.expect("stored");
    let mut ids = Vec::new();
    for reply in [111, 222, 333] {
        let (task, end) = scripted.next().await;
        task.emit(&format!("reply {reply}"), &[reply]).await.expect("stored");
        if reply != 333 {
            let successor = Step::continue_with(NewMessage::new(""));
            task.record_with_ack(0, successor).await.expect("recorded");
        }
        end.send(Outcome::Done).expect("the handler is running");
        ids.push(task.id());
    }
    wait_for_state(&client, &ids[2], "done").await;

    assert_eq!(read_with_previous(&client, &name).await, ["222", "333"]);
    assert_eq!(read_with_previous(&client, &ids[2]).await, ["222", "333"]);
    assert_eq!(read_with_previous(&client, &ids[0]).await, ["111", "222", "333"]);
    for (flag, has_previous) in [("", false), ("--include-previous", true)] {
        let shown = ctl_ok(&node, &format!("tasks output {name} {flag}"));
        let has = ["111", "222", "333"].map(|reply| shown.contains(reply));
        assert_eq!(has, [false, has_previous, true], "{shown}");
    }
}
