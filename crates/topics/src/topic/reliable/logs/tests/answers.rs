//! Tests that an answer reaches only the question or the wait that it is for.

use super::*;
use crate::topic::OperatorCommand;
use crate::topic::sessions::SignalOutcome::{self, Dropped, Stored, TaskEnded};
use danube_core::delivery::task_log::WaitId;

const FIRST: &str = "x-danube-ask-1";
const SECOND: &str = "x-danube-ask-2";

fn question(index: u32, signal: &str) -> ClientDisposition {
    let value = format!(r#"{{"signal": "{signal}", "question": "Refund?"}}"#).into_bytes();
    record(Step { index, name: "refund".into(), tag: "step".into(), value, ..Step::default() }, "")
}

fn signal_of(name: &str, id: &str) -> Signal {
    Signal::new(StepEntry { name: name.into(), id: id.into(), ..StepEntry::default() }, false)
        .unwrap()
}

fn park_for(signal: &str, seen: u32) -> Park {
    Park {
        reason: format!("waiting for signal {signal:?}"),
        wait: Some(StepWait { seen, outcomes: 0 }),
        ..Park::default()
    }
}

impl Broker {
    async fn answer(&self, name: &str, id: &str) -> SignalOutcome {
        self.queue.answer(Offset(0), None, &signal_of(name, id)).await.unwrap()
    }

    /// Parks the task, and returns the id of that wait.
    async fn park_next(&self, request: Park) -> WaitId {
        let task = self.pull().await;
        // A wait's id is the millisecond at which it began.
        tokio::time::sleep(Duration::from_millis(2)).await;
        assert_eq!(self.settle(&task, vec![park(request, "")]).await, ["ok"]);
        let TaskPhase::Parked(park) = self.logs(0).await.phase else { panic!("it is parked") };
        WaitId::of(&park)
    }

    async fn resume(&self, wait: WaitId) -> Result<usize, FaultKind> {
        let answer = ClientDisposition::Command {
            command: OperatorCommand::Resume { answer: b"yes"[..].into() },
            by: "".into(),
        };
        let changed =
            self.queue.change_task(None, ClientSettlement::of(Offset(0), answer), Some(wait));
        changed.await.map(|subscriptions| subscriptions.len()).map_err(|fault| fault.kind)
    }
}

#[tokio::test]
async fn a_question_stores_one_of_many_concurrent_answers() {
    let broker = Broker::with_tasks(1).await;
    let task = broker.pull().await;
    assert_eq!(broker.settle(&task, vec![question(0, FIRST)]).await, ["ok"]);
    assert_eq!(broker.answer(SECOND, "").await, Dropped, "it was not asked yet");

    let ids = Vec::from_iter((0..20).map(|number| number.to_string()));
    let outcomes = join_all(ids.iter().map(|id| broker.answer(FIRST, id))).await;
    let stored = Vec::from_iter(ids.iter().zip(&outcomes).filter(|(_, one)| **one == Stored));
    let [(winner, _)] = stored[..] else { panic!("one answer is stored: {outcomes:?}") };
    assert_eq!(broker.answer(FIRST, winner).await, Stored, "its sender may repeat it");

    assert_eq!(broker.settle(&task, vec![question(1, SECOND)]).await, ["ok"]);
    assert_eq!(broker.answer(FIRST, "").await, Dropped);
    assert_eq!(broker.names(0, 0).await, ["refund", FIRST, "refund"]);
    assert_eq!(broker.settle(&task, vec![complete()]).await, ["ok"]);
    assert_eq!(broker.answer(SECOND, "").await, TaskEnded);
    let unknown = broker.queue.answer(Offset(1), None, &signal_of(FIRST, "")).await;
    assert_eq!(unknown.unwrap_err().kind, FaultKind::NotFound);
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn a_resume_that_names_its_wait_answers_no_later_one() {
    let mut broker = Broker::with_tasks(1).await;
    let first = broker.park_next(Park::default()).await;
    broker.restart().await;
    assert_eq!(broker.resume(first).await, Ok(1));
    let second = broker.park_next(Park::default()).await;
    assert_eq!(broker.resume(first).await, Err(FaultKind::Precondition));
    assert!(broker.is_parked(0).await);
    assert_eq!(broker.resume(second).await, Ok(1));
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn a_signal_that_names_its_wait_reaches_only_that_wait() {
    let broker = Broker::with_tasks(1).await;
    let for_approval = |seen| park_for("approval", seen);
    let send = async |name, wait| {
        let sent = broker.queue.signal_wait(Offset(0), None, signal_of(name, ""), wait);
        sent.await.map_err(|fault| fault.kind)
    };
    let first = broker.park_next(for_approval(0)).await;
    assert_eq!(send("another", first).await, Err(FaultKind::Precondition));
    let twice = join_all([send("approval", first), send("approval", first)]).await;
    assert_eq!(twice, [Ok(true), Err(FaultKind::Precondition)]);
    broker.park_next(for_approval(1)).await;
    assert_eq!(send("approval", first).await, Err(FaultKind::Precondition));
    assert_eq!(broker.names(0, 0).await, ["approval"]);
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn a_repeat_of_the_signal_that_has_ended_a_wait_succeeds() {
    let broker = Broker::with_tasks(1).await;
    let wait = broker.park_next(park_for("approval", 0)).await;
    let send = async |id| {
        let sent = broker.queue.signal_wait(Offset(0), None, signal_of("approval", id), wait);
        sent.await.map_err(|fault| fault.kind)
    };
    assert_eq!(join_all([send("click"), send("click")]).await, [Ok(true), Ok(true)]);
    broker.park_next(park_for("approval", 1)).await;
    assert_eq!(send("click").await, Ok(true));
    assert_eq!(send("another").await, Err(FaultKind::Precondition));
    assert_eq!(broker.names(0, 0).await, ["approval"]);
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn an_abandoned_question_takes_an_answer_only_if_its_task_waits_for_it_again() {
    let broker = Broker::with_tasks(1).await;
    let task = broker.pull().await;
    let unsent = Step {
        index: 1,
        name: "refund/notify".into(),
        tag: "step".into(),
        is_failure: true,
        ..Step::default()
    };
    assert_eq!(broker.settle(&task, vec![question(0, FIRST), record(unsent, "")]).await, ["ok"; 2]);
    assert_eq!(broker.answer(FIRST, "").await, Dropped);
    assert_eq!(broker.settle(&task, vec![park(park_for(FIRST, 2), "")]).await, ["ok"]);
    assert_eq!(broker.answer(FIRST, "").await, Stored);
    broker.topics.stop_all().await;
}
