//! Tests that a withdrawn deferred task stays withdrawn.

use super::*;

fn defer(index: u32, name: &str) -> ClientDisposition {
    let messages = vec![Message::default()];
    let on = vec!["failed".to_owned()];
    let spawn = Some(Spawn { topic: "/default/jobs".into(), messages, on, ..Spawn::default() });
    record(Step { index, name: name.into(), spawn, ..Step::default() }, "")
}

fn withdraw(index: u32, name: &str, deferred: &str) -> ClientDisposition {
    let withdraws = vec![deferred.to_owned()];
    record(Step { index, name: name.into(), withdraws, ..Step::default() }, "")
}

impl Broker {
    /// Returns the indexes of the entries whose deferred tasks the journal has as armed.
    fn armed(&self, task: &PulledMessage) -> Vec<u32> {
        let queue = self.queue.identity();
        let log = self.topics.deps.store.topic(queue.id, queue.epoch);
        let progress = log.subscription(task.receipt.subscription, Offset(0));
        progress.tasks().logs.deferrals.iter().map(|(_, one)| one.spawn.index).collect()
    }

    /// Replaces the task's step log with a copy, as retention does.
    async fn copy_log(&self, task: &PulledMessage) {
        let head = self.logs(0).await.heads.steps.unwrap();
        let queue = self.queue.identity().id;
        let page = self.topics.read_steps(queue, head, 0, &self.budget()).await.unwrap();
        let entries = page.entries.into_iter().map(|paged| paged.entry).collect();
        let subscription = task.receipt.subscription;
        let copied = self.queue.replace_steps(subscription, Offset(0), Some(head), entries);
        assert!(copied.await.unwrap());
    }
}

#[tokio::test]
async fn a_withdrawal_disarms_only_earlier_entries_of_its_name_also_in_a_copy() {
    let mut broker = Broker::with_tasks(1).await;
    let task = broker.pull().await;
    broker.settle(&task, vec![defer(0, "refund"), defer(1, "unlock")]).await;
    assert_eq!(broker.settle(&task, vec![withdraw(2, "w", "refnud")]).await, ["Invalid"]);
    assert_eq!(broker.settle(&task, vec![withdraw(3, "w", "refund")]).await, ["Busy"]);
    assert_eq!(broker.armed(&task), [0, 1]);

    let entries = vec![
        withdraw(2, "w", "refund"),
        defer(3, "mail"),
        withdraw(4, "w#2", "mail"),
        defer(5, "refund"),
    ];
    assert_eq!(broker.settle(&task, entries).await, ["ok"; 4]);
    assert_eq!(broker.armed(&task), [1, 5]);
    assert_eq!(broker.settle(&task, vec![withdraw(2, "w", "refund")]).await, ["ok"]);
    assert_eq!(broker.armed(&task), [1, 5], "a repeat changes nothing");

    broker.copy_log(&task).await;
    broker.restart().await;
    assert_eq!(broker.armed(&task), [1, 5]);
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn a_withdrawal_whose_journal_write_fails_is_journaled_by_the_next_entry() {
    let mut broker = Broker::with_tasks(1).await;
    let task = broker.pull().await;
    broker.settle(&task, vec![defer(0, "refund")]).await;
    *broker.disk.0.lock() = Failure::AfterMarker;
    assert!(broker.try_settle(vec![of(&task, withdraw(1, MARKER, "refund"))]).await.is_err());
    *broker.disk.0.lock() = Failure::None;
    while let Err(fault) = broker.try_settle(vec![of(&task, step(2, "ship"))]).await {
        assert_eq!(fault.kind, FaultKind::Retry);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    broker.restart().await;
    assert_eq!(broker.names(0, 0).await, ["refund", MARKER, "ship"]);
    assert!(broker.armed(&task).is_empty());
    broker.topics.stop_all().await;
}
