//! Finds manifest fields that already have the declared value but must be written again, so that
//! the manifest takes them over from the user who set them.

use super::FieldChange;
use super::planner::ObjectDiff;
use super::topic::as_u32;
use crate::object_fields::policy;
use crate::settings::{LIMITS, Limit};
use crate::{Catalog, ObjectKey};
use danube_core::name::PrincipalName;

/// Marks fields as changed in `difference` although their values match the manifest, so that the
/// plan writes them again. Returns a warning for each.
///
/// This applies to a declared limit that was set by a namespace or topic administrator, who could
/// otherwise still remove it, and to a declared schedule that is suspended because its creator
/// lost the right to publish.
pub(super) fn fields(
    catalog: &Catalog,
    difference: &mut ObjectDiff<'_>,
    super_admins: &[PrincipalName],
) -> Vec<String> {
    let key = &difference.declared.key;
    let topic = match key {
        ObjectKey::Topic(name) => catalog.first_partition(name).map(|topic| (name, topic)),
        _ => None,
    };
    let set_by_cluster = |limit: Limit| match (key, topic) {
        (ObjectKey::Namespace(name), _) => Some(catalog.namespace_limit(name, limit).cluster),
        (_, Some((_, topic))) => Some(topic.overrides.scoped_limit(limit).cluster),
        _ => None,
    };
    let mut stale = Vec::new();
    for limit in LIMITS {
        let Some(current) = set_by_cluster(limit) else { break };
        let field = policy(limit.as_str());
        if difference.wanted.get(&field).is_some_and(|wanted| as_u32(wanted) != current) {
            stale.push((field, "an administrator of a narrower scope has set it".to_owned()));
        }
    }
    if let Some((name, topic)) = topic {
        for schedule in topic.overrides.schedule_creators.keys() {
            let why = catalog.schedule_suspension(name, schedule, super_admins);
            stale.extend(why.map(|why| (format!("schedules.{schedule}"), why)));
        }
    }
    let mut warnings = Vec::new();
    for (field, why) in stale {
        let is_unchanged = difference.changes.iter().all(|change| change.field != field);
        if let Some(value) = difference.wanted.get(&field).filter(|_| is_unchanged) {
            warnings.push(format!("`{field}` is set again: {why}"));
            let old = Some(value.clone());
            let new = Some(value.clone());
            difference.changes.push(FieldChange { field, old, new });
        }
    }
    warnings
}
