//! `tier cost`: estimates the daily use of remote storage.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::view::Table;
use danube_catalog::access::{self, Effect};
use danube_wire::proto::control::{DescribeStorageRequest, DescribeStorageResponse};
use schemars::JsonSchema;
use serde::Serialize;

const DAY_MS: f64 = 86_400_000.0;

/// Estimate the daily remote storage usage in requests and bytes, by topic
#[derive(Debug, clap::Args)]
pub struct Cost {
    /// Maximum number of topics to show, most expensive first
    #[arg(
        long,
        value_name = "N",
        default_value_t = 20,
        value_parser = clap::value_parser!(u32).range(1..=10_000)
    )]
    limit: u32,
}

/// Remote storage usage, extrapolated from the measurement period to one day.
#[derive(Debug, Serialize, JsonSchema)]
pub struct DailyStorageCost {
    /// Length of the measurement period in milliseconds; absent if there is no remote storage.
    measured_ms: Option<u64>,
    /// Total write requests per day, including the checkpoints and segments that a restore needs.
    writes: u64,
    reads: u64,
    bytes: u64,
    /// Usage by topic, most expensive first.
    topics: Vec<TopicStorageCost>,
    /// Whether there are topics beyond the limit.
    has_more: bool,
}

#[derive(Debug, Serialize, JsonSchema)]
struct TopicStorageCost {
    topic: String,
    /// The topic's share of the write requests per day. Most requests carry data of several topics.
    writes: f64,
    bytes: u64,
}

impl Operation for Cost {
    type Output = DailyStorageCost;
    const SPEC: Spec = Spec {
        path: ("tier", "cost"),
        access: access::of("/danube.control.v1.Control/DescribeStorage"),
        effect: Effect::Read,
        example: "--limit 5",
    };

    async fn run(self, admin: &AdminClient) -> Result<DailyStorageCost, OpError> {
        let mut control = admin.control().await?;
        let request = DescribeStorageRequest { costs: self.limit + 1 };
        let response = call(control.describe_storage(request)).await;
        let response = response
            .map_err(|status| channel::error("storage of the cluster cannot be read", &status))?;
        let mut cost = DailyStorageCost::new(response);
        cost.has_more = cost.topics.len() > self.limit as usize;
        cost.topics.truncate(self.limit as usize);
        Ok(cost)
    }
}

impl DailyStorageCost {
    fn new(mut response: DescribeStorageResponse) -> DailyStorageCost {
        // Uploads to replicas are not requests to remote storage.
        if response.mode == "local" {
            response = DescribeStorageResponse::default();
        }
        let rate = DAY_MS / response.measured_ms.unwrap_or(1).max(1) as f64;
        let daily = |count: u64| (count as f64 * rate).round() as u64;
        let topics = response.costs.into_iter().map(|cost| TopicStorageCost {
            topic: cost.topic,
            writes: (cost.writes * rate * 10.0).round() / 10.0,
            bytes: daily(cost.bytes),
        });
        DailyStorageCost {
            measured_ms: response.measured_ms,
            writes: daily(response.writes),
            reads: daily(response.reads),
            bytes: daily(response.bytes),
            topics: topics.collect(),
            has_more: false,
        }
    }
}

impl Output for DailyStorageCost {
    fn text(&self) -> String {
        let Some(measured_ms) = self.measured_ms else {
            return "the log is not uploaded to remote storage, so there is no cost".to_owned();
        };
        let megabytes = |bytes: u64| format!("{:.1}", bytes as f64 / 1e6);
        let mut table = Table::new(&["TOPIC", "WRITES A DAY", "MB A DAY"]);
        for TopicStorageCost { topic, writes, bytes } in &self.topics {
            table.row([topic.clone(), format!("{writes:.0}"), megabytes(*bytes)]);
        }
        format!(
            "{}\nTotal: {} writes, {} reads and {} MB a day, at the rate of the last {} s",
            table.render(),
            self.writes,
            self.reads,
            megabytes(self.bytes),
            measured_ms / 1000
        )
    }

    fn notes(&self) -> Vec<String> {
        Vec::from_iter(
            self.has_more.then(|| "there are more topics; --limit shows them".to_owned()),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_wire::proto::control::StorageCost;
    use expect_test::expect;

    #[test]
    fn usage_is_extrapolated_to_a_day() {
        let cost = StorageCost { topic: "/default/jobs".into(), writes: 12.5, bytes: 300_000 };
        let costs = vec![cost];
        let response = DescribeStorageResponse {
            writes: 30,
            reads: 2,
            bytes: 450_000,
            costs,
            measured_ms: Some(60_000),
            ..Default::default()
        };
        expect![[r#"
            TOPIC          WRITES A DAY  MB A DAY
            /default/jobs  18000         432.0
            Total: 43200 writes, 2880 reads and 648.0 MB a day, at the rate of the last 60 s"#]]
        .assert_eq(&DailyStorageCost::new(response).text());
    }
}
