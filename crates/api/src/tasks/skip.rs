//! `Tasks/SkipTask`: ends one message in one subscription, with or without a dead letter.

use super::chain;
use super::list::check_exists;
use crate::tasks::deps::TaskDeps;
use danube_broker_access::guard::Caller;
use danube_broker_topics::topic::{
    ClientDisposition, ClientSettlement, OperatorCommand, TaskSelector, TopicHandle,
};
use danube_catalog::change::CreateDeadLetterTopic;
use danube_core::delivery::TaskPhase;
use danube_core::task::{TaskId, TaskState};
use danube_core::{Fault, SubscriptionName, TopicName};
use danube_wire::proto::task as proto;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a call waits for its dead letter to be stored.
const COPY_TIMEOUT: Duration = Duration::from_secs(5);
const COPY_POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) async fn call(
    deps: &TaskDeps,
    caller: Caller,
    request: proto::SkipTaskRequest,
) -> Result<proto::SkipTaskResponse, Fault> {
    let subscription = SubscriptionName::parse(&request.subscription)?;
    let id = chain::resolve(deps, &caller, &request.task).await?;
    check_exists(deps, &id).await?;
    let topic = deps.topics.get(&id.topic).await?;
    let message = NamedMessage { topic, id, subscription };
    if let TaskPhase::Finished(_) = message.phase().await? {
        return Err(message.refusal("is finished"));
    }
    if !request.dead_letter {
        if !message.apply(OperatorCommand::Skip, &caller).await? {
            return Err(match message.phase().await? {
                TaskPhase::Finished(_) => message.refusal("is finished"),
                _ => message.running(),
            });
        }
        return Ok(proto::SkipTaskResponse::default());
    }
    // A command that will be refused must not leave a topic behind.
    if !matches!(message.phase().await?, TaskPhase::Blocked | TaskPhase::Exhausted) {
        return Err(message.refusal("is not blocked"));
    }
    let target = ensure_dead_letter_topic(deps, &caller, &message).await?;
    if !message.apply(OperatorCommand::DeadLetter, &caller).await? {
        return Err(message.refusal("is not blocked"));
    }
    message.wait_for_dead_letter().await?;
    Ok(proto::SkipTaskResponse { dead_letter_topic: target.to_string() })
}

/// Returns the topic for the message's dead letter. Creates `TOPIC-dlq` if that is missing.
async fn ensure_dead_letter_topic(
    deps: &TaskDeps,
    caller: &Caller,
    message: &NamedMessage,
) -> Result<TopicName, Fault> {
    let source = &message.id.topic;
    let view = deps.catalog.view();
    let target = view.blocked_dead_letter_topic(source, &message.subscription);
    let target = target.map_or_else(|| source.dead_letter(), Ok)?;
    if view.topic(&target).is_none() && source.dead_letter().is_ok_and(|own| own == target) {
        let create = CreateDeadLetterTopic { topic: source.base() };
        deps.access.commit_and_wait_as(create, caller).await?;
    }
    Ok(target)
}

/// The message that a command names, in one subscription.
struct NamedMessage {
    topic: TopicHandle,
    id: TaskId,
    subscription: SubscriptionName,
}

impl NamedMessage {
    async fn phase(&self) -> Result<TaskPhase, Fault> {
        let NamedMessage { topic, id, subscription } = self;
        let inspection = topic.inspect_tasks(TaskSelector::At(vec![id.offset])).await?;
        let mut tasks = inspection.tasks.into_iter();
        let found = tasks.find(|task| task.subscription.as_ref() == Some(subscription));
        found.map(|task| task.status.phase).ok_or_else(|| {
            Fault::not_found(format!("topic `{}` has no subscription `{subscription}`", id.topic))
        })
    }

    /// Returns whether the subscription has accepted the command.
    async fn apply(&self, command: OperatorCommand, caller: &Caller) -> Result<bool, Fault> {
        let disposition = ClientDisposition::Command { command, by: caller.principal().into() };
        let settlement = ClientSettlement::of(self.id.offset, disposition);
        let only = Some(self.subscription.clone());
        Ok(!self.topic.change_task(only, settlement, None).await?.is_empty())
    }

    async fn wait_for_dead_letter(&self) -> Result<(), Fault> {
        let NamedMessage { id, subscription, .. } = self;
        let deadline = Instant::now() + COPY_TIMEOUT;
        loop {
            match self.phase().await? {
                TaskPhase::Finished(Some(reason)) if reason.state() == TaskState::DeadLettered => {
                    // The request itself is not journaled, so confirm only a durable result.
                    return self.topic.barrier().await;
                }
                TaskPhase::Finished(_) => return Err(self.refusal("has ended in another way")),
                _ if Instant::now() < deadline => sleep(COPY_POLL_INTERVAL).await,
                _ => {
                    return Err(Fault::retry(format!(
                        "the dead letter of `{id}` is not stored yet; repeat the command until \
                         it succeeds, and see danube ctl topics why {} -s {subscription}",
                        id.topic
                    )));
                }
            }
        }
    }

    fn running(&self) -> Fault {
        let NamedMessage { id, subscription, .. } = self;
        let topic = id.topic.base();
        Fault::precondition(format!(
            "a consumer of `{subscription}` has `{id}`, and could apply it after the later \
             messages; run `danube ctl topics pause {topic} -s {subscription}`, stop that \
             consumer, skip the message, and resume"
        ))
    }

    fn refusal(&self, why: &str) -> Fault {
        let NamedMessage { id, subscription, .. } = self;
        Fault::precondition(format!(
            "task `{id}` {why} in subscription `{subscription}`; see danube ctl tasks get {id}"
        ))
    }
}
