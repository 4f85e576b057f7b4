//! `brokers activate`: lets a broker receive topics.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_admin::ActivateBrokerRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Allow topics to be assigned to a broker that was drained or has just joined
#[derive(Debug, clap::Args)]
pub struct Activate {
    /// Broker ID, as shown by `danube ctl brokers list`
    #[arg(long, value_name = "ID")]
    broker_id: u64,
    /// Reason to record with the change
    #[arg(long, value_name = "TEXT", default_value = "")]
    reason: String,
}

/// The broker that was activated.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Activated {
    broker_id: u64,
}

impl Operation for Activate {
    type Output = Activated;
    const SPEC: Spec = Spec {
        path: ("brokers", "activate"),
        access: access::of("/danube_admin.BrokerAdmin/ActivateBroker"),
        effect: Effect::Write,
        example: "--broker-id 7 --reason new",
    };

    async fn run(self, admin: &AdminClient) -> Result<Activated, OpError> {
        let Activate { broker_id, reason } = self;
        let mut brokers = admin.brokers().await?;
        let request = ActivateBrokerRequest { broker_id: broker_id.to_string(), reason };
        let done = call(brokers.activate_broker(admin.request(request))).await;
        done.map_err(|status| channel::error("failed to activate the broker", &status))?;
        Ok(Activated { broker_id })
    }
}

impl Output for Activated {
    fn text(&self) -> String {
        format!("broker {} is active and accepts topics", self.broker_id)
    }
}
