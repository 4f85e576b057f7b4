//! `tasks cancel`.

use super::{Within, find};
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::session::Session;
use crate::view;
use clap::builder::NonEmptyStringValueParser;
use danube_catalog::access::{self, Effect};
use danube_core::{Fault, TopicName};
use danube_wire::proto::task::{CancelTasksRequest, ListTasksRequest};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeSet;

/// Cancel a tree of tasks: those that run are interrupted, and no other starts
#[derive(Debug, clap::Args)]
pub struct Cancel {
    /// The tree: what its messages have as x-danube-root-msg-id, or a task such as /default/jobs@17
    #[arg(value_name = "ROOT", value_parser = NonEmptyStringValueParser::new())]
    root: String,
    #[command(flatten)]
    within: Within,
    /// Why, for whoever looks at these tasks
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

impl Operation for Cancel {
    type Output = Cancelled;
    const SPEC: Spec = Spec {
        path: ("tasks", "cancel"),
        access: access::of("/danube.task.v1.Tasks/CancelTasks"),
        effect: Effect::Destructive,
        example: "run-7 --topic /default/agent-jobs --reason obsolete",
    };

    fn warning(&self) -> Option<String> {
        Some(format!("no task of `{}` will run any more", self.root))
    }

    async fn run(self, session: &Session) -> Result<Cancelled, OpError> {
        let search =
            ListTasksRequest { root: self.root.clone(), limit: 1, ..self.within.request()? };
        let mut done = Cancelled { root: self.root.clone(), ..Cancelled::default() };
        if TopicName::parse(&search.topic).is_ok() {
            self.cancel_on(session, search.topic, &mut done).await?;
            return Ok(done);
        }
        // Until it is interrupted, a task may submit another to a topic that had none.
        loop {
            let (found, before) = (find(session, search.clone()).await?, done.topics.len());
            done.gaps = found.gaps;
            for partition in found.topics {
                self.cancel_on(
                    session,
                    TopicName::parse(&partition)?.base().to_string(),
                    &mut done,
                )
                .await?;
            }
            match done.topics.len() {
        0 => return Err(Fault::not_found(format!("no task of `{}` was found; name a topic with --topic to cancel it there all the same", self.root)).into()),
        now if now == before => return Ok(done),
        _ => {}
    }
        }
    }
}

impl Cancel {
    async fn cancel_on(
        &self,
        session: &Session,
        topic: String,
        done: &mut Cancelled,
    ) -> Result<(), OpError> {
        if done.topics.insert(topic.clone()) {
            let doing = format!("`{}` cannot be cancelled on `{topic}`", self.root);
            let request = CancelTasksRequest {
                topic,
                root: self.root.clone(),
                reason: self.reason.clone().unwrap_or_default(),
            };
            let answer = call(session.tasks().await?.cancel_tasks(request)).await;
            done.interrupted +=
                answer.map_err(|status| channel::error(&doing, &status))?.interrupted;
        }
        Ok(())
    }
}

/// What was cancelled.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub struct Cancelled {
    root: String,
    /// Where nothing of it starts any more.
    topics: BTreeSet<String>,
    /// Tasks that were taken from their workers.
    interrupted: u32,
    /// Where it was not looked for, and may go on.
    gaps: Vec<String>,
}

impl Output for Cancelled {
    fn text(&self) -> String {
        let mut lines: Vec<_> =
            self.topics.iter().map(|topic| format!("cancelled {} on {topic}", self.root)).collect();
        lines.push(format!("interrupted: {}", self.interrupted));
        lines.extend(self.gaps.iter().map(|gap| format!("it may go on elsewhere: {gap}")));
        view::lines(&lines)
    }
}
