//! The tools, prompts and resources of `danube mcp`, called by their upstream names.

use crate::harness::Node;
use crate::mcp::Mcp;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Returns tool calls with their upstream argument names. Later calls depend on earlier ones.
fn tools() -> Vec<(&'static str, Value)> {
    let schema = r#"{"type": "object", "properties": {"litres": {"type": "number"}}}"#;
    let manifest = "namespaces: [garden]\ntopics: [{name: /garden/harvest, intent: audit_log}]";
    let work = json!({"topic": "/garden/water", "subscription": "hoses"});
    let with = |more: Value| {
        let mut both = work.as_object().cloned().expect("an object");
        both.extend(more.as_object().cloned().expect("an object"));
        Value::Object(both)
    };
    let confirmed = |mut arguments: Value| {
        arguments["confirm_destructive"] = true.into();
        arguments
    };
    vec![
        ("list_brokers", json!({})),
        ("get_leader", json!({})),
        ("cluster_status", json!({})),
        ("health_check", json!({})),
        ("get_recommendations", json!({})),
        ("get_cluster_metrics", json!({})),
        ("get_broker_logs", json!({"broker_id": "1", "lines": 5})),
        ("get_broker_metrics", json!({"broker_id": "1"})),
        ("create_namespace", json!({"namespace": "garden"})),
        ("list_namespaces", json!({})),
        ("get_namespace_policies", json!({"namespace": "garden"})),
        ("create_topic", json!({"name": "/garden/water", "intent": "task_queue", "partitions": 0})),
        (
            "create_topic",
            json!({"name": "/garden/birds", "dispatch_strategy": "reliable", "partitions": 2}),
        ),
        ("list_topics", json!({"namespace": "garden"})),
        ("describe_topic", json!({"topic": "/garden/water"})),
        ("get_topic_metrics", json!({"topic": "/garden/water"})),
        ("create_subscription", work.clone()),
        ("list_subscriptions", json!({"topic": "/garden/water"})),
        ("explain_consumer_stall", work.clone()),
        ("analyze_consumer_lag", work.clone()),
        (
            "set_subscription_failure_policy",
            with(json!({
                "max_redelivery_count": 2, "ack_timeout_ms": 9000, "base_redelivery_delay_ms": 10,
                "max_redelivery_delay_ms": 20, "backoff_strategy": "exponential",
                "poison_policy": "dead_letter", "dead_letter_topic": "/garden/water-dlq",
            })),
        ),
        ("get_subscription_failure_policy", work.clone()),
        (
            "register_schema",
            json!(
                {
                    "subject": "drops",
                    "schema_type": "json_schema",
                    "schema_definition": schema,
                    "description": "water"
                }
            ),
        ),
        ("list_subjects", json!({})),
        ("get_schema", json!({"subject": "drops"})),
        ("get_schema_by_id", json!({"schema_id": 1, "version": 1})),
        ("list_schema_versions", json!({"subject": "drops"})),
        (
            "check_schema_compatibility",
            json!({"subject": "drops", "schema_type": "json_schema", "schema_definition": schema}),
        ),
        ("get_schema_compatibility_mode", json!({"subject": "drops"})),
        ("set_schema_compatibility_mode", json!({"subject": "drops", "mode": "full"})),
        (
            "configure_topic_schema",
            json!(
                {
                    "topic": "/garden/water",
                    "schema_subject": "drops",
                    "validation_policy": "warn",
                    "enable_payload_validation": true
                }
            ),
        ),
        (
            "set_topic_validation_policy",
            json!({"topic": "/garden/water", "policy": "none", "enable_payload_validation": false}),
        ),
        ("get_topic_schema_config", json!({"topic": "/garden/water"})),
        ("peek_messages", json!({"topic": "/garden/water", "count": 3})),
        ("seek_subscription", confirmed(with(json!({"to": "earliest"})))),
        ("unsubscribe", confirmed(work.clone())),
        ("unload_topic", json!({"topic": "/garden/birds"})),
        ("replay_dlq", confirmed(json!({"topic": "/garden/water-dlq"}))),
        ("apply_desired_state", json!({"manifest": manifest})),
        ("apply_desired_state", json!({"manifest": manifest, "dry_run": true})),
        ("delete_topic", confirmed(json!({"topic": "/garden/water"}))),
        ("delete_schema_version", confirmed(json!({"subject": "drops", "version": 1}))),
        ("create_role", confirmed(json!({"name": "gardener", "permissions": "Produce,Lookup"}))),
        ("get_role", json!({"name": "gardener"})),
        ("list_roles", json!({})),
        (
            "create_binding",
            confirmed(json!({
                "id": "b1", "principal_type": "service_account", "principal_name": "sprinkler",
                "roles": "gardener,consumer", "scope": "namespace", "resource": "garden",
            })),
        ),
        ("get_binding", json!({"id": "b1", "scope": "namespace", "resource": "garden"})),
        ("list_bindings", json!({"scope": "cluster"})),
        (
            "delete_binding",
            confirmed(json!({"id": "b1", "scope": "namespace", "resource": "garden"})),
        ),
        ("delete_role", confirmed(json!({"name": "gardener"}))),
        ("create_namespace", json!({"namespace": "shed"})),
        ("delete_namespace", confirmed(json!({"namespace": "shed"}))),
    ]
}

#[test]
fn every_supported_tool_can_be_called_by_its_upstream_name() {
    let node = Node::start();
    let mut mcp = Mcp::start(&node, &["--allow-destructive"]);
    for (tool, arguments) in tools() {
        let response = mcp.call(tool, &arguments);
        assert_eq!(response["isError"], false, "{tool} {arguments}: {response}");
    }
}

#[test]
fn each_tool_is_listed_once_and_its_description_names_its_aliases() {
    let node = Node::start();
    let mut mcp = Mcp::start(&node, &["--allow-destructive"]);
    let listed = mcp.request("tools/list", json!({}));
    let listed = listed["tools"].as_array().expect("a list");
    let find = |name: &str| listed.iter().find(|tool| tool["name"] == name);
    for (tool, _) in tools() {
        let named = listed.iter().filter(|listing| {
            let description = listing["description"].as_str().unwrap_or_default();
            listing["name"] == tool || description.split([' ', ',']).any(|word| word == tool)
        });
        assert_eq!(named.count(), 1, "{tool}");
    }
    let create = &find("create_topic").expect("listed")["inputSchema"];
    let intents = json!(["realtime", "event_stream", "task_queue", "audit_log"]);
    let listed_intents = &create["properties"]["intent"]["enum"];
    let sorted = |list: &Value| -> BTreeSet<String> {
        list.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
    };
    assert_eq!(sorted(listed_intents), sorted(&intents), "{create}");
    assert_eq!(create["required"], json!(["name"]));
}

#[test]
fn an_invalid_argument_is_reported_by_the_name_the_caller_used_and_changes_nothing() {
    let node = Node::start();
    let mut mcp = Mcp::start(&node, &["--allow-destructive"]);
    for (tool, arguments, expected_error) in [
        ("create_topic", json!({}), "`name` is missing"),
        (
            "create_topic",
            json!({"name": "/default/t", "intent": "chat"}),
            "`intent` is `chat`; valid values are realtime,",
        ),
        (
            "create_topic",
            json!({"name": "/default/t", "partitions": "some"}),
            "`partitions` is `some`: invalid digit",
        ),
        (
            "create_topic",
            json!({"name": "/default/t", "size": 1}),
            "`create_topic` has no argument `size`",
        ),
        ("create_namespace", json!({}), "`namespace` is missing"),
        (
            "register_schema",
            json!({"subject": "s", "schema_type": "xml"}),
            "`schema_type` is `xml`; valid values are avro",
        ),
        (
            "register_schema",
            json!({"subject": "s", "schema_type": "avro", "file": "/etc/passwd"}),
            "`register_schema` has no argument `file`",
        ),
        ("get_schema", json!({}), "`subject` or `id` is missing"),
        ("get_schema_by_id", json!({}), "`subject` or `schema_id` is missing"),
        (
            "set_schema_compatibility_mode",
            json!({"subject": "s", "mode": "some"}),
            "valid values are none, backward",
        ),
        ("apply_desired_state", json!({}), "`manifest` is missing"),
        (
            "apply_desired_state",
            json!({"manifest": "topics: []", "dry_run": "maybe"}),
            "`dry_run` must be true or false",
        ),
        (
            "peek_messages",
            json!({"topic": "/default/t", "count": 0}),
            "`count` is `0`: 0 is not in 1..=1000",
        ),
        ("delete_topic", json!({"topic": "/default/t"}), "with `confirm_destructive: true`"),
    ] {
        let response = mcp.call(tool, &arguments);
        assert_eq!(response["isError"], true, "{tool} {arguments}: {response}");
        let error = response["content"][0]["text"].as_str().unwrap_or_default();
        assert!(error.contains(expected_error), "{tool} {arguments}: {error}");
    }
    assert_eq!(mcp.call("list_topics", &json!({}))["structuredContent"], json!({"result": []}));
}

#[test]
fn prompts_and_the_metrics_resource_are_listed() {
    let node = Node::start();
    let mut mcp = Mcp::start(&node, &[]);
    let prompts = mcp.names("prompts/list", "prompts");
    assert!(
        prompts.contains("cluster_health_check") && prompts.contains("manage_schema_evolution")
    );
    assert!(mcp.names("resources/list", "resources").contains("danube://metrics"));
    let read = mcp.request("resources/read", json!({"uri": "danube://metrics"}));
    let text = read["contents"][0]["text"].as_str().unwrap_or_default();
    assert!(text.contains("| `danube_topic_active_producers` |"), "{text}");
}
