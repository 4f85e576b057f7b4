//! Exports the catalog as a YAML manifest.
//!
//! Invariant: applying an export to the catalog it came from changes nothing.

use crate::object_fields::{dead_letter_topics, fields, first, policy_fields};
use crate::security::Scope;
use crate::{Catalog, Fields, ObjectKey, SYSTEM_NAMESPACE};
use danube_core::intent::Intent;
use danube_core::name::{NamespaceName, TopicName};
use danube_core::pattern::TopicPattern;
use danube_core::task::RETIRED_QUEUE_SETTING;
use danube_core::text::escape_document;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fmt::Write;

/// Exports the namespaces in `only` with their topics, subscriptions and schemas. Exports
/// everything if `only` is empty.
pub fn export(catalog: &Catalog, only: &BTreeSet<NamespaceName>, owner: &str) -> String {
    let is_wanted = |name: &NamespaceName| {
        name.as_str() != SYSTEM_NAMESPACE && (only.is_empty() || only.contains(name))
    };
    let names: Vec<&NamespaceName> =
        catalog.namespaces().map(|(name, _)| name).filter(|name| is_wanted(name)).collect();
    let mut text = "apiVersion: danube/v1\n".to_owned();
    if owner != "apply" {
        write_line(&mut text, 0, "metadata", None);
        write_line(&mut text, 1, "owner", Some(&Value::from(owner)));
    }
    let mut topics = BTreeSet::new();
    let implied_dlqs = dead_letter_topics(catalog);
    text.push_str(if names.is_empty() { "namespaces: []\n" } else { "namespaces:\n" });
    for name in names {
        namespace(catalog, &mut text, name);
        let of_namespace = catalog.topics_in(name).map(|(topic, _)| topic.base());
        let is_exported =
            |topic: &TopicName| match first(catalog, topic).map(|record| &record.template) {
                // The exported template covers this topic.
                Some(Some(_)) => false,
                _ if implied_dlqs.contains(topic) || is_created_by_policy(catalog, topic) => {
                    is_customized(catalog, topic)
                }
                _ => true,
            };
        topics.extend(of_namespace.filter(is_exported));
    }
    schemas(catalog, &mut text, &topics, only.is_empty());
    templates(catalog, &mut text, only);
    if !topics.is_empty() {
        text.push_str("topics:\n");
    }
    for name in &topics {
        topic(catalog, &mut text, name);
    }
    // Roles and bindings are cluster-wide, so only a full export includes them.
    if only.is_empty() {
        security(catalog, &mut text);
    }
    text
}

/// Returns whether the broker has created `name` for a failure policy, as it does again when that
/// policy is applied. Declaring the topic would give it other settings.
fn is_created_by_policy(catalog: &Catalog, name: &TopicName) -> bool {
    let settings = catalog.topic(name).and_then(|topic| topic.settings.as_ref());
    let is_made_by_broker = settings
        .is_some_and(|made| made.intent == Intent::EventStream && made.dlq_suffix.is_none());
    let is_used = |source: TopicName| first(catalog, &source)?.policy_dead_letter_topic(&source);
    is_made_by_broker && name.source_of_dead_letters().and_then(is_used).is_some()
}

/// Returns whether a dead-letter topic has overrides, subscriptions or a schema, and so must be
/// exported explicitly.
fn is_customized(catalog: &Catalog, name: &TopicName) -> bool {
    catalog.topic(name).is_some_and(|topic| {
        !topic.overrides.is_empty()
            || !topic.subscriptions.is_empty()
            || topic.schema_subject.is_some()
    })
}

fn namespace(catalog: &Catalog, text: &mut String, name: &NamespaceName) {
    let fields = fields(catalog, &ObjectKey::Namespace(name.clone())).unwrap_or_default();
    if fields.is_empty() {
        let _ = writeln!(text, "  - {}", scalar(&name.as_str().into()));
        return;
    }
    let _ = writeln!(text, "  - name: {}", scalar(&name.as_str().into()));
    nested(text, 2, "policies", &fields, &[]);
}

fn schemas(catalog: &Catalog, text: &mut String, topics: &BTreeSet<TopicName>, all: bool) {
    let used: BTreeSet<&str> =
        topics.iter().filter_map(|name| first(catalog, name)?.schema_subject.as_deref()).collect();
    let subjects: Vec<_> = catalog
        .subjects()
        .filter(|(name, _)| all || used.contains(name.as_str()))
        .filter_map(|(name, subject)| Some((name, subject, subject.latest()?.1)))
        .collect();
    if !subjects.is_empty() {
        text.push_str("schemas:\n");
    }
    for (name, subject, latest) in subjects {
        let _ = writeln!(text, "  - subject: {}", scalar(&Value::from(name.as_str())));
        write_line(text, 2, "type", Some(&latest.schema_type.as_str().into()));
        write_line(text, 2, "compatibility", Some(&subject.compatibility.as_str().into()));
        if !latest.description.is_empty() {
            write_line(text, 2, "description", Some(&latest.description.as_ref().into()));
        }
        if !latest.definition.is_empty() {
            write_line(text, 2, "definition", Some(&latest.definition.as_ref().into()));
        }
    }
}

/// Writes the templates of the selected namespaces. Templates that span namespaces appear only in a
/// full export.
fn templates(catalog: &Catalog, text: &mut String, only: &BTreeSet<NamespaceName>) {
    let is_wanted = |pattern: &TopicPattern| {
        only.is_empty() || pattern.namespace().is_some_and(|name| only.contains(&name))
    };
    let mut wanted = catalog
        .templates()
        .map(|(pattern, _)| pattern)
        .filter(|pattern| is_wanted(pattern))
        .peekable();
    if wanted.peek().is_some() {
        text.push_str("templates:\n");
    }
    for pattern in wanted {
        let found = fields(catalog, &ObjectKey::Template(pattern.clone())).unwrap_or_default();
        let _ = writeln!(text, "  - pattern: {}", scalar(&Value::from(pattern.as_str())));
        if let Some(ms) = found.get("expires_after_idle_ms") {
            let _ = writeln!(text, "    expires_after_idle: {ms}ms");
        }
        settings(text, &found);
    }
}

fn topic(catalog: &Catalog, text: &mut String, name: &TopicName) {
    let Some(found) = fields(catalog, &ObjectKey::Topic(name.clone())) else { return };
    let _ = writeln!(text, "  - name: {name}");
    settings(text, &found);
    subscriptions(catalog, text, name);
}

fn security(catalog: &Catalog, text: &mut String) {
    let roles: Vec<_> = catalog.roles().filter(|role| !role.is_built_in()).collect();
    if !roles.is_empty() {
        text.push_str("roles:\n");
    }
    for role in roles {
        let _ = writeln!(text, "  - name: {}", scalar(&role.name.as_str().into()));
        let _ = writeln!(text, "    permissions: [{}]", role.permissions);
    }
    let mut bindings = catalog.bindings().peekable();
    if bindings.peek().is_some() {
        text.push_str("bindings:\n");
    }
    for binding in bindings {
        let _ = writeln!(text, "  - id: {}", scalar(&binding.id.as_str().into()));
        write_line(text, 2, "principal", Some(&binding.principal.to_string().into()));
        let roles = binding.roles.iter().map(|role| scalar(&role.as_str().into()));
        let _ = writeln!(text, "    roles: [{}]", roles.collect::<Vec<_>>().join(", "));
        write_line(text, 2, "scope", Some(&binding.scope.kind().into()));
        if binding.scope != Scope::Cluster {
            write_line(text, 2, "resource", Some(&binding.scope.resource().into()));
        }
    }
}

/// Writes the settings shared by topics and templates.
fn settings(text: &mut String, found: &Fields) {
    let has_intent = found.contains_key("intent");
    for field in ["intent", "delivery", "partitions", "wal_sync", "persistence", "ordered"] {
        let value = found.get(field).filter(|value| **value != 0);
        if let Some(value) = value.filter(|_| field != "delivery" || !has_intent) {
            write_line(text, 2, field, Some(value));
        }
    }
    retention(text, found);
    nested(text, 2, "dlq", found, &[]);
    nested(text, 2, "schema", found, &[]);
    nested(text, 2, "policies", found, &[]);
    nested(text, 2, "labels", found, &[]);
    nested(text, 2, "queue", found, &[RETIRED_QUEUE_SETTING]);
    nested(text, 2, "schedules", found, &[]);
}

fn retention(text: &mut String, found: &Fields) {
    let time = found.get("retention.time_ms").and_then(Value::as_u64);
    let bytes = found.get("retention.bytes").and_then(Value::as_u64);
    if time.is_none() && bytes.is_none() {
        return;
    }
    write_line(text, 2, "retention", None);
    if let Some(ms) = time {
        let shown = if ms == 0 { "forever".to_owned() } else { format!("{ms}ms") };
        write_line(text, 3, "time", Some(&shown.into()));
    }
    if let Some(bytes) = bytes {
        let shown = if bytes == 0 { "unlimited".to_owned() } else { bytes.to_string() };
        let _ = writeln!(text, "      bytes: {shown}");
    }
}

fn subscriptions(catalog: &Catalog, text: &mut String, name: &TopicName) {
    let Some(topic) = first(catalog, name) else { return };
    let keys = topic.subscriptions.keys();
    let keys = keys.map(|subscription| ObjectKey::Subscription(name.clone(), subscription.clone()));
    let entries: Vec<_> = keys.filter_map(|key| Some((fields(catalog, &key)?, key))).collect();
    if !entries.is_empty() {
        write_line(text, 2, "subscriptions", None);
    }
    let inherited =
        topic.default_failure_policy(name).map(|policy| policy_fields(&policy)).unwrap_or_default();
    for (mut fields, key) in entries {
        let ObjectKey::Subscription(_, subscription) = &key else { continue };
        // Omit values that the subscription inherits from its topic.
        fields.retain(|field, value| inherited.get(field) != Some(value));
        let _ = writeln!(text, "      - name: {}", scalar(&subscription.as_str().into()));
        if let Some(webhook) = catalog.webhook(name, subscription) {
            let url = webhook.shown_url();
            let _ = writeln!(
                text,
                "        # Not exported: the webhook {url} (danube ctl topics set-webhook)"
            );
        }
        for field in ["type", "ordered", "filter"] {
            if let Some(value) = fields.get(field) {
                write_line(text, 4, field, Some(value));
            }
        }
        nested(text, 4, "failure_policy", &fields, &[]);
        nested(text, 4, "dispatch", &fields, &[]);
    }
}

/// Writes the fields prefixed with `group.` as a nested YAML map.
fn nested(text: &mut String, depth: usize, group: &str, fields: &Fields, skip: &[&str]) {
    let prefix = format!("{group}.");
    let members: Vec<_> = fields
        .iter()
        .filter_map(|(field, value)| Some((field.strip_prefix(&prefix)?, value)))
        .filter(|(field, value)| !skip.contains(field) && !value.is_null())
        .collect();
    if !members.is_empty() {
        write_line(text, depth, group, None);
    }
    for (field, value) in members {
        write_line(text, depth + 1, field, Some(value));
    }
}

fn write_line(text: &mut String, depth: usize, key: &str, value: Option<&Value>) {
    let indent = "  ".repeat(depth);
    let _ = match value {
        Some(value) => writeln!(text, "{indent}{}: {}", scalar(&key.into()), scalar(value)),
        None => writeln!(text, "{indent}{key}:"),
    };
}

/// Formats a YAML scalar, with JSON quoting if it could be misread.
fn scalar(value: &Value) -> String {
    match value {
        Value::String(text) if is_plain(text) => text.clone(),
        other => escape_document(&other.to_string()).into_owned(),
    }
}

fn is_plain(text: &str) -> bool {
    let first = text
        .chars()
        .next()
        .is_some_and(|c| c.is_ascii_alphabetic() || c == '/' || c.is_ascii_digit());
    let is_word = |c: char| c.is_ascii_alphanumeric() || "/_.-".contains(c);
    first
        && text.chars().all(is_word)
        && !matches!(text, "true" | "false" | "null" | "Null" | "NULL")
}
