//! `brokers list`: lists the brokers of the cluster.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::view::Table;
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_admin::Empty;
use schemars::JsonSchema;
use serde::Serialize;

/// List the brokers with their addresses and status
#[derive(Debug, clap::Args)]
pub struct List {}

/// The brokers of the cluster.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(transparent)]
pub struct Brokers(Vec<Broker>);

/// The ID, status, role and addresses of a broker.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Broker {
    broker_id: String,
    broker_status: String,
    broker_addr: String,
    broker_role: String,
    admin_addr: String,
    metrics_addr: String,
}

impl Operation for List {
    type Output = Brokers;
    const SPEC: Spec = Spec {
        path: ("brokers", "list"),
        access: access::of("/danube_admin.BrokerAdmin/ListBrokers"),
        effect: Effect::Read,
        example: "",
    };

    async fn run(self, admin: &AdminClient) -> Result<Brokers, OpError> {
        brokers(admin).await.map(Brokers)
    }
}

/// Fetches the list of all brokers in the cluster.
pub(crate) async fn brokers(admin: &AdminClient) -> Result<Vec<Broker>, OpError> {
    let mut brokers = admin.brokers().await?;
    let response = call(brokers.list_brokers(Empty {})).await;
    let response =
        response.map_err(|status| channel::error("brokers cannot be listed", &status))?;
    let broker = |info: danube_wire::proto::danube_admin::BrokerInfo| Broker {
        broker_id: info.broker_id,
        broker_status: info.broker_status,
        broker_addr: info.broker_addr,
        broker_role: info.broker_role,
        admin_addr: info.admin_addr,
        metrics_addr: info.metrics_addr,
    };
    Ok(response.brokers.into_iter().map(broker).collect())
}

impl Output for Brokers {
    fn text(&self) -> String {
        table(&self.0)
    }
}

fn table(brokers: &[Broker]) -> String {
    let mut table = Table::new(&["BROKER", "STATUS", "ADDRESS", "ROLE", "ADMIN", "METRICS"]);
    for broker in brokers {
        table.row([
            broker.broker_id.clone(),
            broker.broker_status.clone(),
            broker.broker_addr.clone(),
            broker.broker_role.clone(),
            broker.admin_addr.clone(),
            broker.metrics_addr.clone(),
        ]);
    }
    table.render()
}
