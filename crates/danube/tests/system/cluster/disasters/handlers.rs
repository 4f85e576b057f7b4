//! The handlers of the workload's tasks, and the record of what its clients have seen.

use danube_sdk::{NewMessage, Outcome, Park, Step, Task, TaskError, TaskResult};
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::watch;

pub(super) const PARENTS: &str = "/default/work/parents";
pub(super) const CHILDREN: &str = "/default/work/children";
/// It has an exporter, and no worker until the end.
pub(super) const EXPORTED: &str = "/default/work/exported";
/// The same without subtasks. A queue that has had one keeps its finished tasks in any case.
pub(super) const EXPORTED_PLAIN: &str = "/default/work/plain";
/// A task whose payload ends with this fails for good.
pub(super) const POISON: &str = "!";

type Handled = Result<Outcome, Box<dyn std::error::Error + Send + Sync>>;
pub(super) type SharedLedger = watch::Sender<Ledger>;

/// Each task has a payload of its own, by which it is known here.
#[derive(Default, Clone)]
pub(super) struct Ledger {
    /// The id of each task whose publish was acknowledged.
    pub submitted: BTreeMap<String, String>,
    /// The ids under which each task was delivered.
    pub delivered: BTreeMap<String, BTreeSet<String>>,
    /// The values of each parent's first step that the broker has confirmed.
    pub plans: BTreeMap<String, BTreeSet<String>>,
    /// What the exporter has received.
    pub exported: BTreeSet<String>,
    /// The number of deliveries to workers.
    deliveries: u64,
}

pub(super) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Returns the payloads of a parent's children. The second one fails.
pub(super) fn children_of(parent: &str) -> [String; 2] {
    [format!("{parent}/good"), format!("{parent}/bad{POISON}")]
}

/// Returns the payload of the task that a parent submits with its ack.
pub(super) fn notice_of(parent: &str) -> String {
    format!("{parent}/notice")
}

/// Notes a delivery, and returns a number that no other one has.
fn note_delivery(task: &Task, ledger: &SharedLedger) -> u64 {
    let mut number = 0;
    ledger.send_modify(|ledger| {
        ledger.delivered.entry(text(&task.payload())).or_default().insert(task.id());
        ledger.deliveries += 1;
        number = ledger.deliveries;
    });
    number
}

fn finish(task: &Task) -> Handled {
    if text(&task.payload()).ends_with(POISON) {
        return Err(TaskError::new("Poison", "it always fails").permanent().into());
    }
    Ok(Outcome::Reply(task.payload()))
}

/// Returns its payload as its result.
pub(super) async fn echo(task: Task, ledger: SharedLedger) -> Handled {
    note_delivery(&task, &ledger);
    finish(&task)
}

/// Records a step, spawns two children and waits for them, and submits a notice with its ack.
pub(super) async fn parent(task: Task, ledger: SharedLedger) -> Handled {
    let plan = note_delivery(&task, &ledger).to_string();
    let payload = text(&task.payload());
    let log = task.steps().await?;
    if log.next_index() == 0 {
        task.record(0, Step::new("plan", TaskResult::text(&plan))).await?;
        ledger.send_modify(|ledger| {
            ledger.plans.entry(payload.clone()).or_default().insert(plan);
        });
    }
    if log.next_index() <= 1 {
        let children = children_of(&payload).map(NewMessage::new);
        task.record(1, Step::spawn("ask", CHILDREN, children)).await?;
    }
    let open = 2 - log.named("outcome", "ask").count() as u32;
    if open > 0 {
        return Ok(Outcome::Park(Park::for_children("waiting for children", log.seen(), open)));
    }
    let notice = NewMessage::new(notice_of(&payload));
    task.record_with_ack(2, Step::spawn("notify", EXPORTED, [notice])).await?;
    finish(&task)
}
