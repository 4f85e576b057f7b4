//! `brokers balance`: shows the load distribution across brokers.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::describe_cluster::describe;
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::view::Table;
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_admin::ClusterBalanceRequest;
use schemars::JsonSchema;
use serde::Serialize;
use tonic::Code;

/// Show how evenly the load is spread over the brokers
#[derive(Debug, clap::Args)]
pub struct Balance {}

/// Distribution of load across the brokers.
#[derive(Debug, Serialize, JsonSchema)]
pub struct LoadDistribution {
    /// The strategy that defines how a broker's load is measured.
    assignment_strategy: String,
    /// Standard deviation of the load divided by its mean; 0 means perfectly even.
    coefficient_of_variation: f64,
    mean_load: f64,
    max_load: f64,
    min_load: f64,
    std_deviation: f64,
    brokers: Vec<BrokerLoad>,
}

/// The load of one broker.
#[derive(Debug, Serialize, JsonSchema)]
struct BrokerLoad {
    broker_id: u64,
    load: f64,
    topic_count: u32,
    /// Whether the load is more than one standard deviation above the mean.
    is_overloaded: bool,
    /// Whether the load is more than one standard deviation below the mean.
    is_underloaded: bool,
}

impl Operation for Balance {
    type Output = LoadDistribution;
    const SPEC: Spec = Spec {
        path: ("brokers", "balance"),
        access: access::of("/danube_admin.BrokerAdmin/GetClusterBalance"),
        effect: Effect::Read,
        example: "",
    };

    async fn run(self, admin: &AdminClient) -> Result<LoadDistribution, OpError> {
        let mut brokers = admin.brokers().await?;
        let response = call(brokers.get_cluster_balance(ClusterBalanceRequest {})).await;
        let response = match response {
            Ok(response) => response,
            Err(status) if status.code() == Code::Unimplemented => {
                return standalone_balance(admin).await;
            }
            Err(status) => {
                return Err(channel::error("failed to read the cluster balance", &status));
            }
        };
        let load = |info: danube_wire::proto::danube_admin::BrokerLoadInfo| BrokerLoad {
            broker_id: info.broker_id,
            load: info.load,
            topic_count: info.topic_count,
            is_overloaded: info.is_overloaded,
            is_underloaded: info.is_underloaded,
        };
        Ok(LoadDistribution {
            assignment_strategy: response.assignment_strategy,
            coefficient_of_variation: response.coefficient_of_variation,
            mean_load: response.mean_load,
            max_load: response.max_load,
            min_load: response.min_load,
            std_deviation: response.std_deviation,
            brokers: response.brokers.into_iter().map(load).collect(),
        })
    }
}

/// Builds the balance report for a standalone broker, which does not implement `GetClusterBalance`.
/// It owns every topic, so the load is reported as even.
async fn standalone_balance(admin: &AdminClient) -> Result<LoadDistribution, OpError> {
    let only = describe(admin).await?.members.pop().unwrap_or_default();
    let broker_id = only.broker_id;
    let load = only.topics as f64;
    let topic_count = u32::try_from(only.topics).unwrap_or(u32::MAX);
    Ok(LoadDistribution {
        assignment_strategy: "fair".to_owned(),
        coefficient_of_variation: 0.0,
        mean_load: load,
        max_load: load,
        min_load: load,
        std_deviation: 0.0,
        brokers: vec![BrokerLoad {
            broker_id,
            load,
            topic_count,
            is_overloaded: false,
            is_underloaded: false,
        }],
    })
}

impl Output for LoadDistribution {
    fn text(&self) -> String {
        let mut table = Table::new(&["BROKER", "TOPICS", "LOAD", ""]);
        for broker in &self.brokers {
            let label = match (broker.is_overloaded, broker.is_underloaded) {
                (true, _) => "high",
                (_, true) => "low",
                _ => "",
            };
            let topics = broker.topic_count.to_string();
            table.row([
                broker.broker_id.to_string(),
                topics,
                format!("{:.2}", broker.load),
                label.to_owned(),
            ]);
        }
        let percent = 100.0 * self.coefficient_of_variation;
        format!(
            "{}\nstrategy {}: broker loads differ by {percent:.0} % of their mean\n",
            table.render(),
            self.assignment_strategy
        )
    }
}
