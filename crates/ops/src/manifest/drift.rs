//! `drift`: lists objects that no longer match the manifests that were applied.

use super::FieldDiff;
use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::view::time;
use danube_catalog::access::{self, Effect};
use danube_wire::proto::control::ListDriftRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// List objects that no longer match their applied manifest, and who changed them; exits with code
/// 1 if there are any
#[derive(Debug, clap::Args)]
pub struct ListDrift {
    /// Show only objects declared by this manifest owner [default: all owners]
    #[arg(long, value_name = "NAME")]
    owner: Option<String>,
}

/// Objects that no longer match their applied manifest.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Drifts {
    drift: Vec<Drift>,
    #[serde(skip)]
    warnings: Vec<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct Drift {
    /// Owner of the manifest that declares the object; absent if no manifest does.
    owner: Option<String>,
    kind: String,
    name: String,
    /// Kind of drift: `changed`, `missing` or `unmanaged`.
    how: String,
    /// The fields that differ: `old` is the declared value and `new` is the current one.
    fields: Vec<FieldDiff>,
    /// When the object was last changed after the manifest was applied.
    changed_at: Option<String>,
    /// The principal that changed the object, if known.
    changed_by: Option<String>,
    /// The operation that changed the object.
    change: Option<String>,
}

impl Operation for ListDrift {
    type Output = Drifts;
    const SPEC: Spec = Spec {
        path: ("", "drift"),
        access: access::of("/danube.control.v1.Control/ListDrift"),
        effect: Effect::Read,
        example: "--owner apply",
    };

    async fn run(self, admin: &AdminClient) -> Result<Drifts, OpError> {
        let mut control = admin.control().await?;
        let response = call(control.list_drift(ListDriftRequest { owner: self.owner })).await;
        let response =
            response.map_err(|status| channel::error("drift cannot be listed", &status))?;
        let drift = response.drift.into_iter().map(|found| Drift {
            owner: (!found.owner.is_empty()).then_some(found.owner),
            kind: found.kind,
            name: found.name,
            how: found.how,
            fields: found.fields.into_iter().map(FieldDiff::from_proto).collect(),
            changed_at: found.changed_at.map(time),
            changed_by: found.changed_by,
            change: found.change,
        });
        Ok(Drifts { drift: drift.collect(), warnings: response.warnings })
    }
}

impl Output for Drifts {
    fn text(&self) -> String {
        let mut lines = Vec::new();
        for drift in &self.drift {
            let owner = drift.owner.as_deref().map(|owner| format!(" (owner {owner})"));
            let owner = owner.unwrap_or_default();
            lines.push(format!("{:<9} {:<12} {}{owner}", drift.how, drift.kind, drift.name));
            lines.extend(drift.fields.iter().map(|field| format!("            {}", field.line())));
            if let (Some(at), Some(by), Some(change)) =
                (&drift.changed_at, &drift.changed_by, &drift.change)
            {
                lines.push(format!("            {change} at {at} by {by}"));
            }
        }
        if lines.is_empty() {
            "no drift: all objects match their manifests".to_owned()
        } else {
            lines.join("\n")
        }
    }

    fn notes(&self) -> Vec<String> {
        self.warnings.iter().map(|warning| format!("warning: {warning}")).collect()
    }

    fn refused(&self) -> Option<String> {
        let count = self.drift.len();
        (count > 0).then(|| format!("{count} objects differ from their manifests"))
    }
}
