//! `topics why`: explains why a subscription is stalled.

use super::description;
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
pub struct Reasons(Vec<Reason>);

#[derive(Debug, Serialize, JsonSchema)]
struct Reason {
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
    type Output = Reasons;
    const SPEC: Spec = Spec {
        path: ("topics", "why"),
        access: access::of("/danube.control.v1.Control/DescribeTopic"),
        effect: Effect::Read,
        example: "/default/agent-jobs -s worker-pool",
    };

    async fn run(self, session: &Session) -> Result<Reasons, OpError> {
        let (pattern, name) = self.subscription.patterns()?;
        let Some(topic) = pattern.only() else { return of_many(&pattern, &name, session).await };
        let reasons = reasons(&topic, &name, session).await?;
        if reasons.is_empty() {
            return Err(OpError::refused(format!("topic `{topic}` has no subscription `{name}`"))
                .help(format!("list its subscriptions: danube ctl topics subscriptions {topic}")));
        }
        Ok(Reasons(reasons))
    }
}

async fn reasons(
    topic: &TopicName,
    name: &SubscriptionName,
    session: &Session,
) -> Result<Vec<Reason>, OpError> {
    let answer = description(topic, session).await?;
    let found = answer.subscriptions.into_iter().filter(|s| s.name == name.as_str());
    let reason = |found: Subscription| Reason {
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
async fn of_many(
    pattern: &TopicPattern,
    name: &SubscriptionName,
    session: &Session,
) -> Result<Reasons, OpError> {
    let request = OverviewRequest {
        search: pattern.to_string(),
        sort: "backlog".to_owned(),
        limit: TOPICS_MAX,
        ..OverviewRequest::default()
    };
    let mut control = session.control().await?;
    let answer = call(control.overview(request)).await;
    let answer = answer.map_err(|status| {
        channel::error(&format!("failed to read the topics that match `{pattern}`"), &status)
    })?;
    let Some(fleet) = answer.fleet else {
        return Err(OpError::refused(format!("no topic matches `{pattern}`")));
    };
    let mut found = Vec::new();
    let waits = |row: &TopicFigures| row.figures.is_some_and(|figures| figures.backlog > 0);
    for row in answer.rows.into_iter().filter(waits) {
        found.extend(reasons(&topic_name(&row.name)?, name, session).await?);
    }
    let Figures { backlog, in_flight, consumers, .. } = fleet.figures.unwrap_or_default();
    let why = match found.len() {
        0 => format!("no backlog for `{name}` in any of {} topics", fleet.topics),
        shown => {
            format!(
                "{backlog} messages wait in {} topics, over all subscriptions; these {shown} \
                 have the largest backlog",
                fleet.topics
            )
        }
    };
    found.insert(0, Reason { topic: pattern.to_string(), why, backlog, in_flight, consumers });
    Ok(Reasons(found))
}

impl Output for Reasons {
    fn text(&self) -> String {
        let line = |reason: &Reason| {
            let why = if reason.why.is_empty() { "not stalled" } else { &reason.why };
            format!("{}: {why}", reason.topic)
        };
        self.0.iter().map(line).collect::<Vec<_>>().join("\n")
    }
}
