//! MCP resources: `danube://metrics`, `danube://topics/{namespace}/{+topic}` (the topic may contain
//! slashes) and `danube://manifests/{namespace}`.

use super::error::protocol_error;
use danube_core::TopicName;
use danube_ops::{AdminClient, OPS};
use rmcp::model::{
    ErrorData, ListResourcesResult, ReadResourceResult, Resource, ResourceContents,
    ResourceTemplate,
};
use serde_json::{Value, json};
use std::collections::BTreeSet;

const TOPICS: &str = "danube://topics";
const MANIFESTS: &str = "danube://manifests/";
const METRICS: &str = "danube://metrics";
/// Maximum number of topics on one page of the resource list.
const LISTED_MAX: usize = 500;

/// Runs the admin operation at `path`, such as `("topics", "describe")`, and returns its JSON
/// result.
async fn run_operation(
    admin: &AdminClient,
    path: (&str, &str),
    arguments: Value,
) -> Result<Value, ErrorData> {
    let op = OPS.iter().find(|op| op.spec.path == path).ok_or_else(|| {
        ErrorData::internal_error(format!("{path:?} is not an operation of this version"), None)
    })?;
    Ok(op.read(arguments).map_err(protocol_error)?.run(admin).await.map_err(protocol_error)?.data)
}

/// Returns one page of resources. A cursor is the name of the previous page's last topic.
pub(super) async fn list(
    admin: &AdminClient,
    cursor: Option<String>,
) -> Result<ListResourcesResult, ErrorData> {
    if cursor.as_deref().is_some_and(|cursor| TopicName::parse(cursor).is_err()) {
        return Err(ErrorData::invalid_params("the cursor is not from this server", None));
    }
    let namespaces = run_operation(admin, ("namespaces", "list"), json!({})).await?;
    let namespaces = texts(&namespaces);
    let metrics = Resource::new(METRICS, "metrics")
        .with_description("All broker metrics, with their labels and descriptions")
        .with_mime_type("text/markdown");
    let mut listed = vec![metrics];
    listed.extend(namespaces.iter().map(|name| {
        Resource::new(format!("{MANIFESTS}{name}"), format!("manifest of {name}"))
            .with_description("The namespace as a manifest, for use with `apply_desired_state`")
            .with_mime_type("application/yaml")
    }));
    let mut topics = BTreeSet::<String>::new();
    for namespace in &namespaces {
        let members =
            run_operation(admin, ("namespaces", "topics"), json!({"namespace": namespace}));
        topics.extend(texts(&members.await?["topics"]));
    }
    if let Some(cursor) = cursor {
        // The first page had the resources other than topics.
        listed.clear();
        topics.retain(|topic| *topic > cursor);
    }
    let next_cursor =
        topics.iter().nth(LISTED_MAX - 1).filter(|_| topics.len() > LISTED_MAX).cloned();
    listed.extend(topics.into_iter().take(LISTED_MAX).map(|topic| {
        Resource::new(format!("{TOPICS}{topic}"), topic)
            .with_description("Settings with their origin, subscriptions, backlog")
            .with_mime_type("application/json")
    }));
    let mut page = ListResourcesResult::with_all_items(listed);
    page.next_cursor = next_cursor;
    Ok(page)
}

fn texts(list: &Value) -> Vec<String> {
    let items = list.as_array().into_iter().flatten();
    items.filter_map(Value::as_str).map(str::to_owned).collect()
}

pub(super) fn templates() -> Vec<ResourceTemplate> {
    vec![
        ResourceTemplate::new(format!("{TOPICS}/{{namespace}}/{{+topic}}"), "topic")
            .with_mime_type("application/json"),
        ResourceTemplate::new(format!("{MANIFESTS}{{namespace}}"), "manifest")
            .with_mime_type("application/yaml"),
    ]
}

pub(super) async fn read(admin: &AdminClient, uri: &str) -> Result<ReadResourceResult, ErrorData> {
    let (text, mime) = if uri == METRICS {
        (danube_broker::metrics_page(), "text/markdown")
    } else if let Some(namespace) = uri.strip_prefix(MANIFESTS) {
        let exported =
            run_operation(admin, ("", "export"), json!({"namespace": [namespace]})).await?;
        (exported["manifest"].as_str().unwrap_or_default().to_owned(), "application/yaml")
    } else if let Some(topic) = uri.strip_prefix(TOPICS).filter(|topic| topic.len() > 1) {
        let arguments = json!({ "topic": topic });
        let described = run_operation(admin, ("topics", "describe"), arguments.clone()).await?;
        let explained = run_operation(admin, ("topics", "explain"), arguments).await?;
        (json!({"described": described, "explained": explained}).to_string(), "application/json")
    } else {
        return Err(ErrorData::resource_not_found(
            format!(
                "unknown resource `{uri}`; use {METRICS}, {TOPICS}/<namespace>/<topic> or \
                 {MANIFESTS}<namespace>"
            ),
            None,
        ));
    };
    let contents = ResourceContents::TextResourceContents {
        uri: uri.to_owned(),
        mime_type: Some(mime.to_owned()),
        text,
        meta: None,
    };
    Ok(ReadResourceResult::new(vec![contents]))
}
