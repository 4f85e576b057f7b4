//! Lists and deletes topic templates. Templates are created by applying a manifest.

use crate::deps::AdminDeps;
use danube_broker_access::guard::Caller;
use danube_catalog::change::DeleteTemplate;
use danube_catalog::{ObjectKey, manifest};
use danube_core::{Fault, TopicPattern};
use danube_wire::proto::control;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) async fn list(
    deps: &AdminDeps,
    request: control::ListTemplatesRequest,
) -> Result<control::ListTemplatesResponse, Fault> {
    let filter = request.pattern.as_deref().map(TopicPattern::parse).transpose()?;
    let view = deps.catalog.view();
    let mut topic_counts: BTreeMap<&TopicPattern, u32> = BTreeMap::new();
    for pattern in view.topics().filter_map(|(_, topic)| topic.template.as_ref()) {
        *topic_counts.entry(pattern).or_default() += 1;
    }
    let patterns = view.templates().map(|(pattern, _)| pattern);
    let patterns =
        patterns.filter(|candidate| filter.as_ref().is_none_or(|filter| filter == *candidate));
    let templates: Vec<control::Template> = patterns
        .map(|pattern| {
            let key = ObjectKey::Template(pattern.clone());
            let fields = manifest::fields(&view, &key).unwrap_or_default().into_iter();
            control::Template {
                pattern: pattern.to_string(),
                fields: fields.map(|(name, value)| (name, value.to_string())).collect(),
                topics: topic_counts.get(pattern).copied().unwrap_or(0),
            }
        })
        .collect();
    match filter {
        Some(pattern) if templates.is_empty() => Err(Fault::not_found(format!(
            "template `{pattern}` not found; list templates with `danube ctl templates list`"
        ))),
        _ => Ok(control::ListTemplatesResponse { templates }),
    }
}

pub(super) async fn delete(
    deps: &Arc<AdminDeps>,
    caller: Caller,
    request: control::DeleteTemplateRequest,
) -> Result<control::DeleteTemplateResponse, Fault> {
    let pattern = TopicPattern::parse(&request.pattern)?;
    deps.access.commit_and_wait_as(DeleteTemplate { pattern: pattern.clone() }, &caller).await?;
    tracing::info!(template = %pattern, "template deleted");
    Ok(control::DeleteTemplateResponse {})
}
