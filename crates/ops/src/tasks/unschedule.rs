//! `tasks unschedule`: removes a schedule.

use super::schedule::{Scheduled, set_schedule};
use crate::admin_client::AdminClient;
use crate::args::TopicArg;
use crate::error::OpError;
use crate::operation::{Operation, Spec};
use danube_catalog::access::{self, Effect};

/// Remove a schedule; messages that it has published are kept
#[derive(Debug, clap::Args)]
pub struct Unschedule {
    #[command(flatten)]
    topic: TopicArg,
    /// Schedule name
    #[arg(value_name = "NAME")]
    name: String,
}

impl Operation for Unschedule {
    type Output = Scheduled;
    const SPEC: Spec = Spec {
        path: ("tasks", "unschedule"),
        access: access::of("/danube.task.v1.Tasks/SetSchedule"),
        effect: Effect::Write,
        example: "/default/agent-jobs sweep",
    };

    async fn run(self, admin: &AdminClient) -> Result<Scheduled, OpError> {
        set_schedule(admin, &self.topic, self.name, None).await
    }
}
