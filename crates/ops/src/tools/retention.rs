//! Requires confirmation for a tool call that shortens the retention of stored messages or results,
//! or that may give an existing subscription a filter, which skips messages for good.
//!
//! Unlike the other guards, this one depends on the broker's state: the same arguments may lengthen
//! the retention of another topic.

use super::{CONFIRM, Tool};
use crate::admin_client::AdminClient;
use crate::args::{setting_name, topic_name};
use crate::channel::{self, call};
use crate::command_line::cli_arguments;
use crate::error::OpError;
use danube_catalog::{DEFAULT_NAMESPACE, KEPT_BY_DEFAULT_MS};
use danube_core::input::qualified_topic;
use danube_core::quantity::{duration_ms, finite_duration_ms, size};
use danube_core::task::{StateFilter, TaskState};
use danube_core::{NamespaceName, TopicName};
use danube_wire::proto::control::{DescribeTopicRequest, ExplainTopicRequest, ExplainedSetting};
use danube_wire::proto::task::ListTasksRequest;
use serde_json::{Map, Value};

const TIME: &str = "retention_time_ms";
const BYTES: &str = "retention_bytes";
const FINISHED: &str = "keep_finished";
const FINISHED_PATH: &str = "queue.keep_finished";
const CONFIGURE: (&str, &str) = ("topics", "configure");
const APPLY: (&str, &str) = ("", "apply");
const SUBSCRIBE: (&str, &str) = ("topics", "create-subscription");

/// A requested change of one retention limit.
struct RetentionChange {
    topic: TopicName,
    setting: &'static str,
    /// The new retention limit, where 0 is unlimited. `None` removes the topic's override, and the
    /// inherited limit may be lower.
    limit: Option<u64>,
}

impl Tool {
    pub(super) fn sets_retention_or_filter(&self) -> bool {
        [CONFIGURE, APPLY, SUBSCRIBE].contains(&self.op.spec.path)
    }

    /// Checks arguments that [`Tool::call`] has accepted against the topics' present retention.
    ///
    /// # Errors
    /// A usage error if the call may delete messages and was not confirmed.
    pub async fn check_retention(
        &self,
        arguments: &Map<String, Value>,
        admin: &AdminClient,
    ) -> Result<(), OpError> {
        let is_confirmed = arguments.get(CONFIRM) == Some(&Value::Bool(true));
        let changes = match self.op.spec.path {
            CONFIGURE if !is_confirmed => self.configured_retention(arguments)?,
            APPLY if !is_confirmed => self.planned_retention(arguments, admin).await?,
            SUBSCRIBE if !is_confirmed && self.may_replace_filter(arguments) => {
                return Err(self.unconfirmed_filter());
            }
            _ => Vec::new(),
        };
        for change in changes {
            if change.may_delete_messages(admin).await? {
                let RetentionChange { topic, setting, .. } = change;
                return Err(OpError::usage(format!(
                    "`{}` lowers or resets {setting} of `{topic}`, which can delete its messages \
                     or results, and was not confirmed",
                    self.name()
                ))
                .help(format!("ask the user, then call it again with `{CONFIRM}: true`")));
            }
        }
        Ok(())
    }

    fn may_replace_filter(&self, arguments: &Map<String, Value>) -> bool {
        let command = self.op.command();
        let line = cli_arguments(&command, arguments);
        let is_given = |flag: &str| line.iter().any(|(long, _)| *long == Some(flag));
        is_given("filter") && !is_given("if-not-exists")
    }

    fn unconfirmed_filter(&self) -> OpError {
        OpError::usage(format!(
            "`{}` may set the filter of an existing subscription, which then skips messages, and \
             was not confirmed",
            self.name()
        ))
        .help(format!(
            "ask the user, then call it again with `{CONFIRM}: true`; `create_subscription` with \
             `if_not_exists: true` needs no confirmation"
        ))
    }

    fn configured_retention(
        &self,
        arguments: &Map<String, Value>,
    ) -> Result<Vec<RetentionChange>, OpError> {
        let command = self.op.command();
        let mut topic = String::new();
        let mut namespace = DEFAULT_NAMESPACE.to_owned();
        let mut limits = Vec::new();
        for (flag, value) in cli_arguments(&command, arguments) {
            let value = value.unwrap_or_default();
            match flag {
                None => topic = value,
                Some("namespace") => namespace = value,
                Some("retention-time") => limits.push((TIME, Some(duration_ms(&value)?))),
                Some("retention-bytes") => limits.push((BYTES, Some(size(&value)?))),
                Some("queue") => {
                    if let Some((name, time)) = value.split_once('=')
                        && setting_name(name) == FINISHED_PATH
                    {
                        limits.push((FINISHED, Some(finished_ms(time)?)));
                    }
                }
                Some("unset") => match setting_name(&value).as_str() {
                    TIME => limits.push((TIME, None)),
                    BYTES => limits.push((BYTES, None)),
                    FINISHED_PATH => limits.push((FINISHED, None)),
                    _ => {}
                },
                _ => {}
            }
        }
        let namespace = NamespaceName::parse(&namespace)?;
        let topic = TopicName::parse(&qualified_topic(&topic, namespace.as_str()))?;
        let change = |(setting, limit)| RetentionChange { topic: topic.clone(), setting, limit };
        Ok(limits.into_iter().map(change).collect())
    }

    async fn planned_retention(
        &self,
        arguments: &Map<String, Value>,
        admin: &AdminClient,
    ) -> Result<Vec<RetentionChange>, OpError> {
        let mut dry_run = arguments.clone();
        if dry_run.insert("dry_run".to_owned(), true.into()) == Some(Value::Bool(true)) {
            return Ok(Vec::new());
        }
        let plan = self.op.read_as(&dry_run, self.renamed)?.run(admin).await?.data;
        let steps = plan["items"].as_array().into_iter().flatten();
        let sets_filter = |field: &Value| {
            field["field"] == "filter"
                && field["new"].as_object().is_some_and(|new| !new.is_empty())
        };
        let updates = steps.clone().filter(|step| step["action"] == "update");
        if updates.filter_map(|step| step["fields"].as_array()).flatten().any(sets_filter) {
            return Err(self.unconfirmed_filter());
        }
        let mut changes = Vec::new();
        for step in steps.filter(|step| step["kind"] == "topic" && step["action"] == "update") {
            for field in step["fields"].as_array().into_iter().flatten() {
                let new = &field["new"];
                let (setting, limit) = match field["field"].as_str() {
                    Some("retention.time_ms") => (TIME, new.as_u64()),
                    Some("retention.bytes") => (BYTES, new.as_u64()),
                    Some(FINISHED_PATH) => (FINISHED, new.as_str().map(finished_ms).transpose()?),
                    _ => continue,
                };
                let topic = topic_name(step["name"].as_str().unwrap_or_default())?;
                changes.push(RetentionChange { topic, setting, limit });
            }
        }
        Ok(changes)
    }
}

/// Parses `keep_finished` as a limit. Unlike in the other settings, 0 keeps nothing.
fn finished_ms(text: &str) -> Result<u64, OpError> {
    Ok(finite_duration_ms(text)?.max(1))
}

impl RetentionChange {
    async fn may_delete_messages(&self, admin: &AdminClient) -> Result<bool, OpError> {
        let name = self.topic.to_string();
        let context = format!("the retention of `{name}` cannot be checked");
        let mut control = admin.control().await?;
        let explained =
            call(control.explain_topic(ExplainTopicRequest { name: name.clone() })).await;
        let explained = explained.map_err(|status| channel::error(&context, &status))?;
        let present = explained.settings.iter().find(|present| present.name == self.setting);
        let lowers = present.is_some_and(|present| self.may_lower(present));
        // Results outlive their tasks' messages, and are kept without any setting.
        let lowers_default =
            present.is_none() && self.limit.is_some_and(|ms| ms < KEPT_BY_DEFAULT_MS);
        if self.setting == FINISHED
            && (lowers || lowers_default)
            && self.may_have_results(admin).await?
        {
            return Ok(true);
        }
        if !lowers {
            return Ok(false);
        }
        let described = call(control.describe_topic(DescribeTopicRequest { name })).await;
        let described = described.map_err(|status| channel::error(&context, &status))?;
        Ok(described.partitions.iter().any(|part| part.start_offset < part.next_offset))
    }

    async fn may_have_results(&self, admin: &AdminClient) -> Result<bool, OpError> {
        let mut tasks = admin.tasks().await?;
        for filter in [StateFilter::Only(TaskState::Done), StateFilter::Failed] {
            let topic = self.topic.to_string();
            let state = filter.as_str().to_owned();
            let request = ListTasksRequest { topic, state, limit: 1, ..Default::default() };
            let listed = call(tasks.list_tasks(request)).await;
            if !listed.is_ok_and(|listed| listed.tasks.is_empty() && listed.gaps.is_empty()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn may_lower(&self, present: &ExplainedSetting) -> bool {
        match self.limit {
            None => present.origin == "override",
            Some(0) => false,
            Some(limit) if self.setting == FINISHED => {
                limit < finished_ms(&present.value).unwrap_or(u64::MAX)
            }
            // An unlimited setting is explained in words.
            Some(limit) => limit < present.value.parse().unwrap_or(u64::MAX),
        }
    }
}
