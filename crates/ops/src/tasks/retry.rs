//! `tasks retry`: unblocks one task, or replays its dead letter.

use super::{TaskArg, Wait, find_one_with_gaps};
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::retry_steps::{RetriedSteps, RetryStepsArgs, needs_upgrade};
use crate::session::Session;
use danube_catalog::access::{self, Effect};
use danube_core::task::{TaskId, TaskState};
use danube_wire::proto::control::{ReplayDeadLettersRequest, ReplayDeadLettersResponse};
use danube_wire::proto::task::{Task, UnblockTaskRequest};
use danube_wire::record::header::{ORIGINAL_TOPIC, ORIGINAL_TOPIC_OFFSET, REPLAYED_AS};
use schemars::JsonSchema;
use serde::Serialize;

/// Run a failed task again: a blocked one under its ID, a dead-lettered one as a new task that
/// continues it
#[derive(Debug, clap::Args)]
pub struct Retry {
    #[command(flatten)]
    task: TaskArg,
    /// Subscription in which the task failed [default: the first in which it did]
    #[arg(short, long, value_name = "NAME")]
    subscription: Option<String>,
    /// Retry even if the dead letter was already retried or discarded
    #[arg(long)]
    again: bool,
    #[command(flatten)]
    steps: RetryStepsArgs,
}

/// A task that was submitted again.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Retried {
    /// The task that failed.
    task: String,
    subscription: String,
    /// The topic that received the copy.
    topic: String,
    /// The ID under which it runs again; null if a broker of an earlier release does not say.
    new_task: Option<String>,
    /// Present and true if the task's steps are no longer kept, so that they all run again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_expired_steps: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    steps: Option<RetriedSteps>,
}

impl Operation for Retry {
    type Output = Retried;
    const SPEC: Spec = Spec {
        path: ("tasks", "retry"),
        access: access::of("/danube.control.v1.Control/ReplayDeadLetters"),
        effect: Effect::Write,
        example: "/default/agent-jobs@0",
    };

    async fn run(self, session: &Session) -> Result<Retried, OpError> {
        let id = self.task.id()?;
        let found = find_one_with_gaps(session, &id).await?;
        let mut tasks = found.tasks;
        if tasks.iter().all(|task| task.is_expired && task.subscription.is_empty()) {
            return Err(refusal(&id, "it has expired").help(
                "if its dead letter is kept, danube ctl topics replay-dlq submits it again",
            ));
        }
        if self.steps.names_steps() && !found.knows_retry_options {
            return Err(needs_upgrade());
        }
        tasks.retain(|task| {
            self.subscription.as_ref().is_none_or(|name| *name == task.subscription)
        });
        if let Some(task) = tasks.iter().find(|task| task.state() == TaskState::Blocked) {
            return unblock(session, &id, task, self.steps).await;
        }
        // A dead letter can outlive the record of its task's failure. That task has expired, or
        // an earlier release reports it as `done`.
        let may_be_dead = |task: &&Task| {
            task.is_expired || matches!(task.state(), TaskState::DeadLettered | TaskState::Done)
        };
        for task in tasks.iter().filter(may_be_dead) {
            let mut request = dead_letters_of(&id, task);
            let mut offset = find_dead_letter(session, &id, &request).await?;
            if offset.is_none() && task.state() == TaskState::DeadLettered {
                // A replay may have brought the task from another queue.
                request.to = Some(request.name.clone());
                offset = find_dead_letter(session, &id, &request).await?;
            }
            let Some(offset) = offset else { continue };
            let request = ReplayDeadLettersRequest {
                offset: Some(offset),
                once: !self.again,
                from_start: self.steps.from_start,
                from_step: self.steps.from_step,
                new_keys: self.steps.new_key,
                ..request
            };
            let Some(letter) = replay(session, &id, request).await?.letters.pop() else {
                let why = match task.retried_as.as_str() {
                    "" => "it was already retried or discarded".to_owned(),
                    retry => format!("it was already retried as `{retry}`"),
                };
                return Err(refusal(&id, &why).help("use --again to submit another copy"));
            };
            if let Some(why) = letter.error {
                return Err(refusal(&id, &why));
            }
            return Ok(Retried {
                task: id.to_string(),
                subscription: task.subscription.clone(),
                topic: id.topic.to_string(),
                new_task: letter.new_task,
                has_expired_steps: letter.has_expired_steps,
                steps: letter.plan.map(RetriedSteps::from),
            });
        }
        Err(match tasks.first() {
            None => refusal(&id, "its topic has no such subscription"),
            Some(task) if task.state() == TaskState::DeadLettered => {
                refusal(&id, "its dead letter is no longer kept")
            }
            Some(task) => {
                let state = Wait::of(task).shown_state(&task.state);
                refusal(&id, &format!("it is {state} and has no dead letter"))
            }
        })
    }
}

async fn unblock(
    session: &Session,
    id: &TaskId,
    task: &Task,
    steps: RetryStepsArgs,
) -> Result<Retried, OpError> {
    let request = UnblockTaskRequest {
        task: id.to_string(),
        subscription: task.subscription.clone(),
        from_start: steps.from_start,
        from_step: steps.from_step,
        new_keys: steps.new_key,
    };
    let response = call(session.tasks().await?.unblock_task(session.request(request))).await;
    let changed = response
        .map_err(|status| channel::error(&format!("task `{id}` cannot be retried"), &status))?;
    Ok(Retried {
        task: id.to_string(),
        subscription: task.subscription.clone(),
        topic: id.topic.to_string(),
        new_task: Some(id.to_string()),
        has_expired_steps: false,
        steps: changed.plan.map(RetriedSteps::from),
    })
}

fn dead_letters_of(id: &TaskId, task: &Task) -> ReplayDeadLettersRequest {
    ReplayDeadLettersRequest {
        name: id.topic.base().to_string(),
        subscription: Some(task.subscription.clone()).filter(|name| !name.is_empty()),
        limit: 1,
        ..ReplayDeadLettersRequest::default()
    }
}

/// Returns the offset of the task's dead letter. Of several, the earlier ones may be from a deleted
/// topic of the same name.
async fn find_dead_letter(
    session: &Session,
    id: &TaskId,
    request: &ReplayDeadLettersRequest,
) -> Result<Option<u64>, OpError> {
    let original = vec![
        (ORIGINAL_TOPIC, id.topic.to_string()),
        (ORIGINAL_TOPIC_OFFSET, id.offset.to_string()),
    ];
    let mut newest = None;
    // A copy that fails again keeps the origin of the first failure, and has its own ID besides.
    for (is_copy, filters) in [(false, original), (true, vec![(REPLAYED_AS, id.to_string())])] {
        let filters = filters.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        let mut scan =
            ReplayDeadLettersRequest { filters, dry_run: true, again: true, ..request.clone() };
        loop {
            let page = match replay(session, id, scan.clone()).await {
                Err(error) if error.not_found => return Ok(None),
                page => page?,
            };
            let own = page.letters.iter().filter(|letter| is_copy == (letter.replay_count > 1));
            newest = newest.max(own.map(|letter| letter.offset).max());
            if page.next >= page.end {
                break;
            }
            scan.from = Some(page.next);
            scan.end = Some(page.end);
        }
    }
    Ok(newest)
}

async fn replay(
    session: &Session,
    id: &TaskId,
    request: ReplayDeadLettersRequest,
) -> Result<ReplayDeadLettersResponse, OpError> {
    let response =
        call(session.control().await?.replay_dead_letters(session.request(request))).await;
    response.map_err(|status| channel::error(&format!("task `{id}` cannot be retried"), &status))
}

fn refusal(id: &TaskId, why: &str) -> OpError {
    OpError::refused(format!("task `{id}` cannot be retried: {why}"))
}

impl Output for Retried {
    fn text(&self) -> String {
        let mut text = match self.new_task.as_deref() {
            Some(same) if same == self.task => format!("retried {same}"),
            copy => format!("retried {} as {}", self.task, copy.unwrap_or("a new task")),
        };
        if self.has_expired_steps {
            text += "\nits steps have expired, so it starts afresh; steps last for the retention \
                     time of the dead-letter topic";
        }
        text
    }

    fn notes(&self) -> Vec<String> {
        self.steps.iter().flat_map(RetriedSteps::lines).collect()
    }
}
