//! Plans namespace changes, and limit changes for namespaces and topics.

use super::planner::{ObjectDiff, PlannedChanges};
use super::topic::as_u32;
use crate::change::{CreateNamespace, SetNamespacePolicies};
use crate::object_fields;
use crate::settings::{Limit, Limits};
use danube_core::fault::Fault;
use danube_core::name::NamespaceName;

/// Returns the limits to set and the limits to clear.
pub(super) fn limits(difference: &ObjectDiff<'_>) -> (Limits, Vec<Limit>) {
    let mut set = Limits::default();
    let mut clear = Vec::new();
    for change in &difference.changes {
        let name = change.field.strip_prefix(&object_fields::policy(""));
        let Some(limit) = name.and_then(|name| Limit::parse(name).ok()) else { continue };
        match change.new.as_ref().and_then(as_u32) {
            Some(value) => set.set(limit, Some(value)),
            None => clear.push(limit),
        }
    }
    (set, clear)
}

pub(super) fn plan(
    name: &NamespaceName,
    difference: &ObjectDiff<'_>,
) -> Result<PlannedChanges, Fault> {
    let mut planned = PlannedChanges::default();
    if difference.live.is_none() {
        planned.changes.push(CreateNamespace { name: name.clone() }.into());
    }
    let (set, clear) = limits(difference);
    if !set.is_empty() || !clear.is_empty() {
        planned.changes.push(SetNamespacePolicies { namespace: name.clone(), set, clear }.into());
    }
    Ok(planned)
}
