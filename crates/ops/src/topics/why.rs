//! `topics why`: explains why a subscription is stalled.

use super::describe_topic;
use crate::admin_client::AdminClient;
use crate::args::{TopicArg, topic_name};
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_core::{SubscriptionName, TopicName, TopicPattern};
use danube_wire::proto::control::{Figures, OverviewRequest, TopicFigures};
use danube_wire::proto::task::GetDepthRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Maximum number of topics matching a pattern that are examined individually.
const TOPICS_MAX: u32 = 20;

/// Explain why a subscription is not making progress, on one topic or on all topics that match a
/// pattern
#[derive(Debug, clap::Args)]
pub struct Why {
    #[command(flatten)]
    topic: TopicArg,
    /// Subscription name [default: all]
    #[arg(short, long, value_name = "NAME")]
    subscription: Option<String>,
}

/// Why a subscription is stalled, for each topic partition.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(transparent)]
pub struct StallReasons(Vec<StallReason>);

#[derive(Debug, Default, Serialize, JsonSchema)]
struct StallReason {
    topic: String,
    /// Absent if `--subscription` names it, and in a row about a whole topic or pattern.
    #[serde(skip_serializing_if = "Option::is_none")]
    subscription: Option<String>,
    /// Why the subscription is stalled; empty if it is making progress.
    why: String,
    /// The message that holds later ones back, and the commands that release it.
    #[serde(skip_serializing_if = "Option::is_none")]
    holdup: Option<String>,
    /// Number of unacknowledged messages.
    backlog: u64,
    /// Number of messages that were delivered and are not yet acknowledged.
    in_flight: u64,
    /// Number of connected consumers.
    consumers: u64,
}

impl Operation for Why {
    type Output = StallReasons;
    const SPEC: Spec = Spec {
        path: ("topics", "why"),
        access: access::of("/danube.control.v1.Control/DescribeTopic"),
        effect: Effect::Read,
        example: "/default/agent-jobs -s worker-pool",
    };

    async fn run(self, admin: &AdminClient) -> Result<StallReasons, OpError> {
        let pattern = self.topic.pattern()?;
        let only = self.subscription.as_deref().map(SubscriptionName::parse).transpose()?;
        let Some(topic) = pattern.as_literal() else {
            return reasons_for_pattern(&pattern, only.as_ref(), admin).await;
        };
        let reasons = reasons(&topic, only.as_ref(), admin).await?;
        if let Some(name) = only.filter(|_| reasons.is_empty()) {
            return Err(OpError::refused(format!("topic `{topic}` has no subscription `{name}`"))
                .help(format!("list its subscriptions: danube ctl topics subscriptions {topic}")));
        }
        Ok(StallReasons(reasons))
    }
}

async fn reasons(
    topic: &TopicName,
    only: Option<&SubscriptionName>,
    admin: &AdminClient,
) -> Result<Vec<StallReason>, OpError> {
    let response = describe_topic(topic, admin).await?;
    if only.is_none() && response.subscriptions.is_empty() {
        let is_paused = response.pause.is_some_and(|pause| pause.since.is_some());
        return Ok(vec![without_subscription(topic, is_paused, admin).await]);
    }
    let mut reasons = Vec::new();
    for found in response.subscriptions {
        if only.is_none_or(|only| found.name == only.as_str()) {
            let connected = found.consumers.iter().filter(|consumer| consumer.connected);
            reasons.push(StallReason {
                consumers: connected.count() as u64,
                topic: found.topic,
                subscription: only.is_none().then_some(found.name),
                why: found.why,
                holdup: found.holdup,
                backlog: found.backlog,
                in_flight: found.in_flight,
            });
        }
    }
    Ok(reasons)
}

/// Explains a topic that has no subscription. The backlog is 0 if it cannot be counted.
async fn without_subscription(
    topic: &TopicName,
    is_paused: bool,
    admin: &AdminClient,
) -> StallReason {
    let mut why = "it has no subscription: start a worker or a consumer, or check the topic's name"
        .to_owned();
    if is_paused {
        why += "; it is also paused until `danube ctl topics resume`";
    }
    let backlog = count_unfinished(topic, admin).await.unwrap_or(0);
    StallReason { topic: topic.to_string(), why, backlog, ..StallReason::default() }
}

async fn count_unfinished(topic: &TopicName, admin: &AdminClient) -> Option<u64> {
    let request = GetDepthRequest { topic: topic.to_string(), ..GetDepthRequest::default() };
    let depth = call(admin.tasks().await.ok()?.get_depth(request)).await.ok()?.depth?;
    Some(depth.ready + depth.delayed + depth.paused)
}

/// Returns a summary row for all topics that match `pattern`, followed by the stall reasons of
/// those with the largest backlog.
async fn reasons_for_pattern(
    pattern: &TopicPattern,
    only: Option<&SubscriptionName>,
    admin: &AdminClient,
) -> Result<StallReasons, OpError> {
    let request = OverviewRequest {
        search: pattern.to_string(),
        sort: "backlog".to_owned(),
        limit: TOPICS_MAX,
        ..OverviewRequest::default()
    };
    let mut control = admin.control().await?;
    let response = call(control.overview(request)).await;
    let response = response.map_err(|status| {
        channel::error(&format!("failed to read the topics that match `{pattern}`"), &status)
    })?;
    let Some(totals) = response.fleet else {
        return Err(OpError::refused(format!("no topic matches `{pattern}`")));
    };
    let mut found = Vec::new();
    let has_backlog = |row: &TopicFigures| row.figures.is_some_and(|figures| figures.backlog > 0);
    for row in response.rows.into_iter().filter(has_backlog) {
        found.extend(reasons(&topic_name(&row.name)?, only, admin).await?);
    }
    let Figures { backlog, in_flight, consumers, unknown_partitions, .. } =
        totals.figures.unwrap_or_default();
    let why = match found.len() {
        _ if unknown_partitions > 0 => format!(
            "the backlog of {unknown_partitions} topics is unknown because their broker does not \
             respond; see danube ctl cluster status. {backlog} messages wait in the others"
        ),
        0 => {
            let whose = only.map(|name| format!(" for `{name}`")).unwrap_or_default();
            format!("no backlog{whose} in any of {} topics", totals.topics)
        }
        shown => {
            format!(
                "{backlog} messages wait in {} topics, over all subscriptions; these {shown} \
                 have the largest backlog",
                totals.topics
            )
        }
    };
    let topic = pattern.to_string();
    found.insert(
        0,
        StallReason { topic, why, backlog, in_flight, consumers, ..StallReason::default() },
    );
    Ok(StallReasons(found))
}

impl Output for StallReasons {
    fn text(&self) -> String {
        let line = |reason: &StallReason| {
            let why = if reason.why.is_empty() { "not stalled" } else { &reason.why };
            let holdup = reason.holdup.as_ref().map(|holdup| format!("\n  {holdup}"));
            let holdup = holdup.unwrap_or_default();
            match &reason.subscription {
                Some(subscription) => format!("{} {subscription}: {why}{holdup}", reason.topic),
                None => format!("{}: {why}{holdup}", reason.topic),
            }
        };
        self.0.iter().map(line).collect::<Vec<_>>().join("\n")
    }
}
