//! `topics seek`: moves a subscription's cursor.

use crate::admin_client::AdminClient;
use crate::args::SubscriptionArg;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::flags;
use crate::operation::{Operation, Output, Spec};
use crate::view::Table;
use danube_catalog::access::{self, Effect};
use danube_core::{Offset, Position, WallMs};
use danube_wire::proto::control::SeekSubscriptionRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Move a subscription's cursor; unacknowledged deliveries are cancelled
#[derive(Debug, clap::Args)]
pub struct Seek {
    #[command(flatten)]
    subscription: SubscriptionArg,
    #[command(flatten)]
    target: SeekTargetArg,
    /// Show the new offsets without moving the cursor
    #[arg(long)]
    dry_run: bool,
    /// If the position is no longer retained or does not exist yet, use the nearest available one
    #[arg(long)]
    clamp: bool,
}

/// The position to seek to, given in one of three ways.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct SeekTargetArg {
    /// Position to move to: earliest, latest, offset:N or a time such as -1h
    #[arg(
        long,
        value_name = "POSITION",
        value_parser = flags::position,
        allow_hyphen_values = true
    )]
    to: Option<Position>,
    /// Move to this offset; the same as --to offset:N
    #[arg(long, value_name = "N")]
    to_offset: Option<u64>,
    /// Move to the first message that arrived at or after this time, in nanoseconds since the Unix
    /// epoch
    #[arg(long, value_name = "NS")]
    to_timestamp_ns: Option<u64>,
}

impl SeekTargetArg {
    fn position(&self) -> Result<Position, OpError> {
        match (self.to, self.to_offset, self.to_timestamp_ns) {
            (Some(position), None, None) => Ok(position),
            (None, Some(offset), None) => Ok(Position::Offset(Offset(offset))),
            // Brokers store milliseconds. Round up, so that no earlier message is included.
            (None, None, Some(ns)) => Ok(Position::Time(WallMs(ns.div_ceil(1_000_000)))),
            _ => Err(OpError::usage("give one of to, to_offset and to_timestamp_ns")),
        }
    }
}

/// The old and new cursor of a subscription in each partition.
#[derive(Debug, Serialize, JsonSchema)]
pub struct SeekReport {
    subscription: String,
    dry_run: bool,
    partitions: Vec<PartitionSeek>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct PartitionSeek {
    topic: String,
    old_offset: u64,
    new_offset: u64,
    /// Why the cursor was not moved in this partition.
    error: Option<String>,
}

impl Operation for Seek {
    type Output = SeekReport;
    const SPEC: Spec = Spec {
        path: ("topics", "seek"),
        access: access::of("/danube.control.v1.Control/SeekSubscription"),
        effect: Effect::Destructive,
        example: "/default/agent-jobs -s worker-pool --to time:2026-11-30T12:00:00Z --dry-run",
    };

    fn warning(&self) -> Option<String> {
        let (topic, subscription) = self.subscription.names().ok().filter(|_| !self.dry_run)?;
        let to = self.target.position().ok()?;
        Some(format!(
            "subscription `{subscription}` of topic `{topic}` will move to {to}, and its \
             current position will be lost"
        ))
    }

    async fn run(self, admin: &AdminClient) -> Result<SeekReport, OpError> {
        let (topic, subscription) = self.subscription.names()?;
        let position = self.target.position()?;
        let request = SeekSubscriptionRequest {
            name: topic.to_string(),
            subscription: subscription.to_string(),
            position: position.to_string(),
            dry_run: self.dry_run,
            clamp: self.clamp,
        };
        let mut control = admin.control().await?;
        let context = format!("subscription `{subscription}` of topic `{topic}` cannot seek");
        let response = call(control.seek_subscription(request))
            .await
            .map_err(|status| channel::error(&context, &status))?;
        let partitions = response.partitions.into_iter().map(|wire| PartitionSeek {
            topic: wire.topic,
            old_offset: wire.old_offset,
            new_offset: wire.new_offset,
            error: wire.error,
        });
        let report = SeekReport {
            subscription: subscription.to_string(),
            dry_run: self.dry_run,
            partitions: partitions.collect(),
        };
        match report.failed().first() {
            Some(first) if report.failed().len() == report.partitions.len() => {
                Err(OpError::refused(format!("{context}: {first}")))
            }
            _ => Ok(report),
        }
    }
}

impl SeekReport {
    fn failed(&self) -> Vec<&str> {
        self.partitions.iter().filter_map(|partition| partition.error.as_deref()).collect()
    }
}

impl Output for SeekReport {
    fn text(&self) -> String {
        let new = if self.dry_run { "WOULD BE" } else { "NEW OFFSET" };
        let mut table = Table::new(&["SUBSCRIPTION", "TOPIC", "OLD OFFSET", new]);
        for partition in &self.partitions {
            table.row([
                self.subscription.clone(),
                partition.topic.clone(),
                partition.old_offset.to_string(),
                match &partition.error {
                    None => partition.new_offset.to_string(),
                    Some(_) => "not moved".to_owned(),
                },
            ]);
        }
        table.render()
    }

    fn partial(&self) -> Option<String> {
        let failed = self.failed();
        let first = failed.first()?;
        let count = self.partitions.len();
        Some(format!("{} of {count} partitions were not moved: {first}", failed.len()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn nanoseconds_are_rounded_up_to_milliseconds() {
        for (ns, ms) in
            [(0, 0), (1, 1), (1_000_000, 1), (1_000_001, 2), (u64::MAX, 18_446_744_073_710)]
        {
            let target = SeekTargetArg { to: None, to_offset: None, to_timestamp_ns: Some(ns) };
            assert_eq!(target.position(), Ok(Position::Time(WallMs(ms))), "{ns}");
        }
        let both =
            SeekTargetArg { to: Some(Position::Latest), to_offset: Some(1), to_timestamp_ns: None };
        assert!(both.position().is_err());
    }

    #[test]
    fn partitions_that_failed_are_reported() {
        let partition = |index: u64, error: Option<&str>| PartitionSeek {
            topic: format!("/default/t-part-{index}"),
            old_offset: 7,
            new_offset: 80 + index,
            error: error.map(str::to_owned),
        };
        let mut report = SeekReport {
            subscription: "workers".into(),
            dry_run: false,
            partitions: vec![partition(0, None), partition(1, Some("it is being unloaded"))],
        };
        expect![[r#"
            SUBSCRIPTION  TOPIC              OLD OFFSET  NEW OFFSET
            workers       /default/t-part-0  7           80
            workers       /default/t-part-1  7           not moved"#]]
        .assert_eq(&report.text());
        let partial = report.partial();
        assert_eq!(
            partial.as_deref(),
            Some("1 of 2 partitions were not moved: it is being unloaded")
        );
        report.partitions.pop();
        assert_eq!(report.partial(), None);
    }
}
