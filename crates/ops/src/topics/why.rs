//! `topics why`: explains why a subscription is stalled.

use super::describe_topic;
use crate::args::{SubscriptionArg, topic_name};
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::session::Session;
use danube_catalog::access::{self, Effect};
use danube_core::{SubscriptionName, TopicName, TopicPattern};
use danube_wire::proto::control::{Figures, OverviewRequest, Subscription, TopicFigures};
use schemars::JsonSchema;
use serde::Serialize;

/// Maximum number of topics matching a pattern that are examined individually.
const TOPICS_MAX: u32 = 20;

/// Explain why a subscription is not making progress, on one topic or on all topics that match a
/// pattern
#[derive(Debug, clap::Args)]
pub struct Why {
    #[command(flatten)]
    subscription: SubscriptionArg,
}

/// Why a subscription is stalled, for each topic partition.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(transparent)]
pub struct StallReasons(Vec<StallReason>);

#[derive(Debug, Serialize, JsonSchema)]
struct StallReason {
    topic: String,
    /// Why the subscription is stalled; empty if it is making progress.
    why: String,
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

    async fn run(self, session: &Session) -> Result<StallReasons, OpError> {
        let (pattern, name) = self.subscription.patterns()?;
        let Some(topic) = pattern.as_literal() else {
            return reasons_for_pattern(&pattern, &name, session).await;
        };
        let reasons = reasons(&topic, &name, session).await?;
        if reasons.is_empty() {
            return Err(OpError::refused(format!("topic `{topic}` has no subscription `{name}`"))
                .help(format!("list its subscriptions: danube ctl topics subscriptions {topic}")));
        }
        Ok(StallReasons(reasons))
    }
}

async fn reasons(
    topic: &TopicName,
    name: &SubscriptionName,
    session: &Session,
) -> Result<Vec<StallReason>, OpError> {
    let response = describe_topic(topic, session).await?;
    let found = response.subscriptions.into_iter().filter(|s| s.name == name.as_str());
    let reason = |found: Subscription| StallReason {
        topic: found.topic,
        why: found.why,
        backlog: found.backlog,
        in_flight: found.in_flight,
        consumers: found.consumers.iter().filter(|consumer| consumer.connected).count() as u64,
    };
    Ok(found.map(reason).collect())
}

/// Returns a summary row for all topics that match `pattern`, followed by the stall reasons of
/// those with the largest backlog.
async fn reasons_for_pattern(
    pattern: &TopicPattern,
    name: &SubscriptionName,
    session: &Session,
) -> Result<StallReasons, OpError> {
    let request = OverviewRequest {
        search: pattern.to_string(),
        sort: "backlog".to_owned(),
        limit: TOPICS_MAX,
        ..OverviewRequest::default()
    };
    let mut control = session.control().await?;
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
        found.extend(reasons(&topic_name(&row.name)?, name, session).await?);
    }
    let Figures { backlog, in_flight, consumers, unknown_partitions, .. } =
        totals.figures.unwrap_or_default();
    let why = match found.len() {
        _ if unknown_partitions > 0 => format!(
            "the backlog of {unknown_partitions} topics is unknown because their broker does not \
             respond; see danube ctl cluster status. {backlog} messages wait in the others"
        ),
        0 => format!("no backlog for `{name}` in any of {} topics", totals.topics),
        shown => {
            format!(
                "{backlog} messages wait in {} topics, over all subscriptions; these {shown} \
                 have the largest backlog",
                totals.topics
            )
        }
    };
    found.insert(0, StallReason { topic: pattern.to_string(), why, backlog, in_flight, consumers });
    Ok(StallReasons(found))
}

impl Output for StallReasons {
    fn text(&self) -> String {
        let line = |reason: &StallReason| {
            let why = if reason.why.is_empty() { "not stalled" } else { &reason.why };
            format!("{}: {why}", reason.topic)
        };
        self.0.iter().map(line).collect::<Vec<_>>().join("\n")
    }
}
