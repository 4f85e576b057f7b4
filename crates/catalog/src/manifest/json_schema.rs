//! The JSON Schema of manifests, for editors.
//!
//! Checks that need the catalog, such as whether a namespace exists, happen during planning.

use crate::access::Permission;
use crate::settings::{LIMITS, Limit};
use crate::{PROFILES, STRATEGIES};
use danube_core::intent::INTENT_NAMES;
use danube_core::task::QUEUE_SETTINGS;
use serde_json::{Map, Value, json};

/// Returns the manifest JSON Schema, published as `docs/manifest.schema.json`.
pub fn json_schema() -> Value {
    let policies = policies();
    let mut schema = object(
        "A manifest of danube: what `danube ctl apply` makes",
        json!({
            "apiVersion": {"const": "danube/v1"},
            "metadata": object("", json!({"owner": {
                "type": "string",
                "description": "Whose manifest it is: what the same owner declared before and declares no longer, --prune removes",
                "default": "apply",
            }}), &[]),
            "namespaces": {"type": "array", "items": {"anyOf": [
                {"type": "string"},
                object("", json!({"name": {"type": "string"}, "policies": policies}), &["name"]),
            ]}},
            "schemas": {"type": "array", "items": schema_entry()},
            "templates": {"type": "array", "items": template(&policies)},
            "topics": {"type": "array", "items": topic(&policies)},
            "roles": {"type": "array", "items": role()},
            "bindings": {"type": "array", "items": binding()},
            "shared_fs": object("Where the log is stored as well: a directory that outlives the machine", json!({
                "root": {"type": "string", "description": "Its path"},
                "persistence": new_topics(),
                "force": {"type": "boolean", "default": false,
                    "description": "Also where topics promise that their messages are in another store"},
            }), &["root"]),
            "object_store": object("Where the log is stored as well", json!({
                "backend": {"enum": ["s3", "gcs", "azblob", "filesystem"]},
                "root": {"type": "string", "description": "The bucket, with a prefix if it has other things too"},
                "options": {"type": "object", "additionalProperties": {"type": ["string", "number", "boolean"]},
                    "description": "How to get in, such as region, endpoint, access_key, secret_key"},
                "persistence": new_topics(),
                "force": {"type": "boolean", "default": false,
                    "description": "Also where topics promise that their messages are in another store"},
            }), &["backend", "root"]),
            "write_buffer": write_buffer(),
            "load_manager": load_manager(),
        }),
        &[],
    );
    schema["$schema"] = "https://json-schema.org/draft/2020-12/schema".into();
    schema["title"] = "Danube manifest".into();
    schema
}

fn write_buffer() -> Value {
    let keys = json!({
        "enabled": {"type": "boolean"},
        "endpoints": {"type": "array", "items": {"type": "string"}, "description": "Such as redis://buffer.example:6379"},
        "profile": {"enum": ["ha", "dev"]},
        "wait_replicas": count("Replicas that must have a publish before it is answered"),
        "wait_timeout_ms": count("How long they may take"),
        "on_wait_timeout": {"enum": ["fail", "ack"]},
        "max_cached_closed_segments": count("Without effect: it keeps all that the shared store lacks"),
    });
    object("Where what was published is until the shared store has it", keys, &["enabled"])
}

fn load_manager() -> Value {
    let number = json!({"type": "integer", "minimum": 0});
    let rebalancing = json!({
        "enabled": {"type": "boolean", "default": false},
        "aggressiveness": {"enum": PROFILES, "default": "balanced"},
        "check_interval_seconds": number,
        "max_moves_per_hour": number,
        "cooldown_seconds": number,
        "min_brokers_for_rebalance": number,
        "min_topic_age_seconds": number,
        "min_topic_age_before_move_secs": number,
        "topic_move_cooldown_secs": number,
        "blacklist_topics": {"type": "array", "items": {"type": "string"}},
    });
    let keys = json!({
        "assignment_strategy": {"enum": STRATEGIES, "default": "balanced"},
        "load_report_interval_seconds": number,
        "rebalancing": object("Whether topics move by themselves, and how readily", rebalancing, &[]),
    });
    object("What the load of a broker is, in a cluster", keys, &[])
}

fn object(description: &str, properties: Value, required: &[&str]) -> Value {
    let mut schema = json!({
        "type": "object",
        "properties": properties,
        "additionalProperties": false,
    });
    if !description.is_empty() {
        schema["description"] = description.into();
    }
    if !required.is_empty() {
        schema["required"] = required.into();
    }
    schema
}

fn count(description: &str) -> Value {
    json!({"type": "integer", "minimum": 0, "description": description})
}

fn policies() -> Value {
    let limits: Map<String, Value> = LIMITS
        .iter()
        .map(|limit| {
            let least = u32::from(*limit == Limit::MaxMessageSize);
            let of = if limit.unit().is_empty() { "" } else { limit.unit() };
            let about = match least {
                0 => format!("{of}; 0 is no limit"),
                _ => of.to_owned(),
            };
            let about = about.trim_start_matches("; ").to_owned();
            let limit = limit.as_str().to_owned();
            (limit, json!({"type": "integer", "minimum": least, "description": about}))
        })
        .collect();
    object("Limits; what is left out is left to the layer below", limits.into(), &[])
}

fn schema_entry() -> Value {
    object(
        "A schema subject and its latest version",
        json!({
            "subject": {"type": "string"},
            "type": {"enum": ["avro", "json_schema", "protobuf", "string", "number", "bytes"]},
            "definition": {"type": "string", "description": "The definition itself"},
            "file": {"type": "string", "description": "A file with the definition, beside the manifest"},
            "compatibility": {"enum": ["none", "backward", "forward", "full"]},
            "description": {"type": "string"},
            "tags": {"type": "array", "items": {"type": "string"}},
        }),
        &["subject", "type"],
    )
}

fn role() -> Value {
    let permissions = Permission::ALL.map(Permission::as_str);
    object(
        "A name for some permissions",
        json!({
            "name": {"type": "string"},
            "permissions": {"type": "array", "items": {"enum": permissions}, "minItems": 1},
        }),
        &["name", "permissions"],
    )
}

fn binding() -> Value {
    object(
        "Gives roles to somebody",
        json!({
            "id": {"type": "string", "description": "Its name, once for each scope and resource"},
            "principal": {"type": "string", "pattern": "^(user|service_account):",
                "description": "user:NAME or service_account:NAME, as the tokens have it"},
            "roles": {"type": "array", "items": {"type": "string"}, "minItems": 1},
            "scope": {"enum": ["cluster", "namespace", "topic"]},
            "resource": {"type": "string",
                "description": "The namespace, or the topics: /agents/** for all in a namespace"},
        }),
        &["id", "principal", "roles", "scope"],
    )
}

fn topic(policies: &Value) -> Value {
    let intents: Vec<&str> = INTENT_NAMES
        .iter()
        .flat_map(|(_, name, aliases)| std::iter::once(*name).chain(aliases.iter().copied()))
        .collect();
    object(
        "A topic, plain or partitioned",
        json!({
            "name": {"type": "string", "description": "/namespace/topic, or more parts"},
            "intent": {"enum": intents, "description": "What it is for; everything else follows"},
            "delivery": {"enum": ["Reliable", "NonReliable"], "description": "Only without an intent"},
            "dispatch_strategy": {"enum": ["reliable", "non_reliable"], "description": "Another name of `delivery`"},
            "partitions": {"type": "integer", "minimum": 1, "maximum": crate::change::PARTITIONS_MAX,
                "description": "Left out: a topic without partitions. It can grow and never shrink"},
            "wal_sync": {"enum": ["async", "os_cache_flush", "fsync_batch"],
                "description": "What an acknowledged publish survives, instead of what the intent says"},
            "persistence": {"enum": ["wal", "wal_shipped", "wal_buffered", "tier"],
                "description": "Whether it waits for the broker's disk alone, or for a shared store as well"},
            "retention": object("", json!({
                "time": {"type": "string", "description": "7d, 12h, 30m, 45s, 500ms or forever"},
                "bytes": {"type": ["string", "integer"], "description": "10GiB, 500MB, bytes, or unlimited"},
            }), &[]),
            "dlq": {"anyOf": [
                {"type": "string", "description": "Where its dead letters go, instead of where the intent sends them"},
                object("", json!({
                    "topic": {"type": "string"},
                    "create": {"type": "boolean", "default": true,
                        "description": "Make it when it does not exist; false: it must be there"},
                }), &["topic"]),
            ]},
            "policies": policies,
            "labels": {"type": "object", "additionalProperties": {"type": ["string", "number", "boolean"]}},
            "queue": queue(),
            "schedules": {"type": "object", "additionalProperties": schedule(), "description": "By their names"},
            "schema": object("", json!({
                "subject": {"type": "string"},
                "validation": {"enum": ["none", "warn", "enforce"]},
                "payload_validation": {"type": "boolean"},
            }), &["subject"]),
            "schema_subject": {"type": "string", "description": "`schema` with nothing but its subject"},
            "storage_mode": {"enum": ["local", "cloud_tiered"], "description": "Other names of `persistence: wal` and `wal_shipped`"},
            "subscriptions": {"type": "array", "items": subscription()},
        }),
        &["name"],
    )
}

fn queue() -> Value {
    let settings = QUEUE_SETTINGS.map(|(name, default, about)| {
        let about = format!("{about} (default: {default})");
        (name.to_owned(), json!({"type": ["string", "integer"], "description": about}))
    });
    object("How its tasks are handed out", Map::from_iter(settings).into(), &[])
}

fn schedule() -> Value {
    let keys = json!({
        "cron": {"type": "string", "description": "Minute, hour, day, month, weekday; seconds may stand before them"},
        "every": {"type": "string", "description": "Instead of cron: 30s, 5m, 1h"},
        "timezone": {"type": "string", "default": "UTC", "description": "Of cron, such as Europe/Vienna"},
        "message": {"type": "string", "description": "The payload"},
        "key": {"type": "string", "description": "The routing key"},
        "attributes": {"type": "object", "additionalProperties": {"type": ["string", "number", "boolean"]}},
    });
    object("A message that the broker publishes again and again", keys, &[])
}

/// Keys that templates do not have.
const OF_TOPICS_ONLY: [&str; 7] = [
    "name",
    "partitions",
    "subscriptions",
    "schedules",
    "dispatch_strategy",
    "schema_subject",
    "storage_mode",
];

/// Returns the schema for a template: a topic's keys without the topic-only ones, plus pattern and
/// expiry.
fn template(policies: &Value) -> Value {
    let mut settings = topic(policies)["properties"].take();
    if let Some(known) = settings.as_object_mut() {
        known.retain(|key, _| !OF_TOPICS_ONLY.contains(&key.as_str()));
    }
    settings["pattern"] = json!({"type": "string",
        "description": "Which topics: /agents/** for all in a namespace; * stands for one part"});
    settings["expires_after_idle"] = json!({"type": "string",
        "description": "1h, 30m: a topic goes after that long without use and without anything unfinished"});
    let about = "What topics are that nobody made before their first publish or subscription";
    object(about, settings, &["pattern"])
}

fn subscription() -> Value {
    object(
        "A subscription, made before its first consumer comes",
        json!({
            "name": {"type": "string"},
            "type": {"enum": ["exclusive", "shared", "failover", "key_shared"], "default": "shared"},
            "start": {"type": "string", "default": "latest",
                "description": "earliest, latest, offset:N or time:RFC3339; counts when it is made"},
            "failure_policy": object("What is left out is as the topic gives it", json!({
                "max_redelivery_count": count("Re-deliveries after the first delivery"),
                "ack_timeout_ms": count("How long a consumer may hold a message"),
                "base_redelivery_delay_ms": count("Delay before the first re-delivery"),
                "max_redelivery_delay_ms": count("Longest delay before a re-delivery"),
                "backoff_strategy": {"enum": ["fixed", "exponential"]},
                "poison_policy": {"enum": ["dead_letter", "block", "drop"]},
                "dead_letter_topic": {"type": "string"},
            }), &[]),
            "dispatch": object("", json!({
                "max_unacked_messages": {"type": "integer", "minimum": 1,
                    "maximum": crate::change::UNACKED_MESSAGES_MAX},
            }), &[]),
        }),
        &["name"],
    )
}

/// Returns the schema for the default persistence of new topics when remote storage is configured.
fn new_topics() -> Value {
    json!({"enum": ["wal", "wal_shipped", "tier"], "default": "wal_shipped",
        "description": "What new topics with an intent promise of it"})
}
