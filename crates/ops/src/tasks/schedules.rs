//! `tasks schedules`: lists the schedules of one topic or of all.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::view::{Table, time};
use danube_catalog::DEFAULT_NAMESPACE;
use danube_catalog::access::{self, Effect};
use danube_core::input::qualified_topic;
use danube_core::{NamespaceName, TopicName};
use danube_wire::proto::control::ListTopicsRequest;
use danube_wire::proto::task::{ListSchedulesRequest, ListedSchedule};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeSet;
use tokio::task::JoinSet;
use tonic::Code;

/// Number of topics whose schedules are requested at the same time.
const CONCURRENT_REQUESTS: usize = 16;

/// List the schedules of a topic or of all topics, and when each fires next
#[derive(Debug, clap::Args)]
pub struct Schedules {
    /// Topic name; omit it for all topics that you may manage
    #[arg(value_name = "TOPIC")]
    topic: Option<String>,
    /// Namespace for a topic name without one
    #[arg(long, value_name = "NAMESPACE", default_value = DEFAULT_NAMESPACE)]
    namespace: String,
}

impl Operation for Schedules {
    type Output = ScheduleList;
    const SPEC: Spec = Spec {
        path: ("tasks", "schedules"),
        access: access::of("/danube.task.v1.Tasks/ListSchedules"),
        effect: Effect::Read,
        example: "/default/agent-jobs",
    };

    async fn run(self, admin: &AdminClient) -> Result<ScheduleList, OpError> {
        let namespace = NamespaceName::parse(&self.namespace)?;
        let topics = match &self.topic {
            Some(topic) => vec![TopicName::parse(&qualified_topic(topic, namespace.as_str()))?],
            None => visible_topics(admin, &namespace).await?,
        };
        let client = admin.tasks().await?;
        let mut list = ScheduleList::default();
        for batch in topics.chunks(CONCURRENT_REQUESTS) {
            let requests = batch.iter().map(|topic| {
                let mut client = client.clone();
                let topic = topic.to_string();
                let request = ListSchedulesRequest { topic: topic.clone() };
                async move { (topic, call(client.list_schedules(request)).await) }
            });
            let requests: JoinSet<_> = requests.collect();
            for (topic, response) in requests.join_all().await {
                let row = |ListedSchedule { name, when, next, suspension }| ScheduleRow {
                    topic: topic.clone(),
                    name,
                    when,
                    next,
                    suspension: Some(suspension).filter(|why| !why.is_empty()),
                };
                let context = format!("schedules of `{topic}` cannot be listed");
                match response {
                    Ok(found) => list.schedules.extend(found.schedules.into_iter().map(row)),
                    Err(status) if self.topic.is_some() => {
                        return Err(channel::error(&context, &status));
                    }
                    Err(status)
                        if matches!(status.code(), Code::PermissionDenied | Code::NotFound) => {}
                    Err(status) => list.gaps.push(channel::error(&context, &status).message),
                }
            }
        }
        list.schedules.sort_by(|a, b| a.topic.cmp(&b.topic));
        Ok(list)
    }
}

/// Returns the topics that the caller may look up, without partition suffixes. A namespace other
/// than the flag's default restricts them.
async fn visible_topics(
    admin: &AdminClient,
    namespace: &NamespaceName,
) -> Result<Vec<TopicName>, OpError> {
    let mut control = admin.control().await?;
    let mut request = ListTopicsRequest::default();
    if namespace.as_str() != DEFAULT_NAMESPACE {
        request.namespace = namespace.to_string();
    }
    let mut topics = BTreeSet::new();
    loop {
        let page = call(control.list_topics(request.clone())).await;
        let page = page.map_err(|status| channel::error("topics cannot be listed", &status))?;
        for listed in page.topics {
            topics.insert(TopicName::parse(&listed.name)?.base());
            request.after = listed.name;
        }
        if !page.has_more {
            return Ok(topics.into_iter().collect());
        }
    }
}

/// Schedules, sorted by topic and name.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub struct ScheduleList {
    schedules: Vec<ScheduleRow>,
    /// The topics whose schedules could not be read.
    gaps: Vec<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct ScheduleRow {
    topic: String,
    name: String,
    when: String,
    /// When the schedule fires next, in milliseconds since the Unix epoch; 0 means never.
    next: u64,
    /// Why the schedule does not fire, if it is suspended.
    #[serde(skip_serializing_if = "Option::is_none")]
    suspension: Option<String>,
}

impl Output for ScheduleList {
    fn text(&self) -> String {
        let mut table = Table::new(&["NAME", "WHEN", "NEXT", "TOPIC"]);
        for ScheduleRow { topic, name, when, next, .. } in &self.schedules {
            table.row([
                name.clone(),
                when.clone(),
                if *next > 0 { time(*next) } else { "never".into() },
                topic.clone(),
            ]);
        }
        if self.schedules.is_empty() { "no schedules".to_owned() } else { table.render() }
    }

    fn notes(&self) -> Vec<String> {
        let suspended =
            self.schedules.iter().filter_map(|ScheduleRow { topic, name, suspension, .. }| {
                let why = suspension.as_ref()?;
                Some(format!("schedule `{name}` of `{topic}` is suspended: {why}; set it again"))
            });
        suspended.chain(self.gaps.iter().cloned()).collect()
    }
}
