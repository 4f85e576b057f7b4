//! `diff`: shows what `apply` would change.

use super::files::ManifestArgs;
use super::plan::{ApplyOptions, Plan, submit_manifest};
use crate::admin_client::AdminClient;
use crate::error::OpError;
use crate::operation::{Operation, Spec};
use danube_catalog::access::{self, Effect};

/// Show how the cluster differs from a manifest; exits with code 1 if it differs
#[derive(Debug, clap::Args)]
pub struct Diff {
    #[command(flatten)]
    manifest: ManifestArgs,
    /// Also show objects that an earlier manifest of the same owner declared and this one does not
    #[arg(long)]
    prune: bool,
}

impl Operation for Diff {
    type Output = Plan;
    const SPEC: Spec = Spec {
        path: ("", "diff"),
        access: access::of("/danube.control.v1.Control/ApplyManifest"),
        effect: Effect::Read,
        example: "-f cluster-topology.yaml",
    };

    async fn run(self, admin: &AdminClient) -> Result<Plan, OpError> {
        let options = ApplyOptions { dry_run: true, prune: self.prune, ..ApplyOptions::default() };
        let mut plan = submit_manifest(&self.manifest, options, admin).await?;
        plan.is_diff = true;
        Ok(plan)
    }
}
