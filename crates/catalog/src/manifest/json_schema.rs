//! The JSON Schema of manifests, for editors.
//!
//! Checks that need the catalog, such as whether a namespace exists, happen during planning.

use crate::access::Permission;
use crate::settings::{LIMITS, Limit};
use crate::{PROFILES, STRATEGIES};
use danube_core::intent::INTENT_NAMES;
use danube_core::quantity::Unit;
use danube_core::task::QUEUE_SETTINGS;
use serde_json::{Map, Value, json};

/// Returns the manifest JSON Schema, published as `docs/manifest.schema.json`.
pub fn json_schema() -> Value {
    let policies = policies();
    let mut schema = object(
        "A Danube manifest: the desired state that `danube ctl apply` creates",
        json!({
            "apiVersion": {"const": "danube/v1"},
            "metadata": object("", json!({"owner": {
                "type": "string",
                "description": "The manifest's owner. --prune deletes objects that this owner \
                    applied earlier and no longer declares",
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
            "shared_fs": object("Remote storage for the log, in a shared directory that survives \
                the loss of a broker's machine", json!({
                "root": {"type": "string", "description": "Path of the shared directory"},
                "persistence": new_topics(),
                "force": {"type": "boolean", "default": false,
                    "description": "Change the storage even if topics depend on the current one \
                        for durability"},
            }), &["root"]),
            "object_store": object("Remote storage for the log, in an object store", json!({
                "backend": {"enum": ["s3", "gcs", "azblob", "filesystem"]},
                "root": {
                    "type": "string",
                    "description": "The bucket, optionally followed by a key prefix"
                },
                "options": {"type": "object",
                    "additionalProperties": {"type": ["string", "number", "boolean"]},
                    "description": "Connection options and credentials, such as region, endpoint, \
                        access_key, secret_key"},
                "persistence": new_topics(),
                "force": {"type": "boolean", "default": false,
                    "description": "Change the storage even if topics depend on the current one \
                        for durability"},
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
        "endpoints": {
            "type": "array",
            "items": {"type": "string"},
            "description": "URLs of the write buffer's servers, such as redis://buffer.example:6379"
        },
        "profile": {"enum": ["ha", "dev"]},
        "wait_replicas": count(
            "Number of replicas that must confirm a publish before it is acknowledged"
        ),
        "wait_timeout_ms": count(
            "How long to wait for the replicas' confirmation, in milliseconds"
        ),
        "on_wait_timeout": {"enum": ["fail", "ack"]},
        "max_cached_closed_segments": count(
            "Ignored: the buffer keeps everything that is not yet in remote storage"
        ),
    });
    object(
        "The write buffer, which holds published messages until they reach remote storage",
        keys,
        &["enabled"],
    )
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
        "rebalancing": object(
            "Whether topics are rebalanced automatically, and how aggressively", rebalancing, &[]
        ),
    });
    object("How a cluster measures and balances the load of its brokers", keys, &[])
}

fn object(description: &str, mut properties: Value, required: &[&str]) -> Value {
    // A number whose key names a unit may also be written with one, such as `30s`.
    for (name, property) in properties.as_object_mut().into_iter().flatten() {
        if property.get("type").is_some_and(|kind| kind == "integer")
            && Unit::of_key(name) != Unit::Count
        {
            property["type"] = json!(["integer", "string"]);
        }
    }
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
            let minimum = u32::from(*limit == Limit::MaxMessageSize);
            let of = if limit.unit().is_empty() { "" } else { limit.unit() };
            let about = match minimum {
                0 => format!("{of}; 0 is no limit"),
                _ => of.to_owned(),
            };
            let about = about.trim_start_matches("; ").to_owned();
            let limit = limit.as_str().to_owned();
            (limit, json!({"type": "integer", "minimum": minimum, "description": about}))
        })
        .collect();
    object(
        "Limits. A topic inherits omitted ones from its namespace, and a namespace from the broker",
        limits.into(),
        &[],
    )
}

fn schema_entry() -> Value {
    object(
        "A schema subject and its latest version",
        json!({
            "subject": {"type": "string"},
            "type": {"enum": ["avro", "json_schema", "protobuf", "string", "number", "bytes"]},
            "definition": {"type": "string", "description": "The schema definition, given inline"},
            "file": {
                "type": "string",
                "description": "Path of a file with the schema definition, relative to the manifest"
            },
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
        "A role: a named set of permissions",
        json!({
            "name": {"type": "string"},
            "permissions": {"type": "array", "items": {"enum": permissions}, "minItems": 1},
        }),
        &["name", "permissions"],
    )
}

fn binding() -> Value {
    object(
        "A role binding: grants roles to a user or service account",
        json!({
            "id": {
                "type": "string",
                "description": "The binding's name, unique within its scope and resource"
            },
            "principal": {"type": "string", "pattern": "^(user|service_account):",
                "description": "user:NAME or service_account:NAME, as named in the tokens"},
            "roles": {"type": "array", "items": {"type": "string"}, "minItems": 1},
            "scope": {"enum": ["cluster", "namespace", "topic"]},
            "resource": {"type": "string",
                "description": "The namespace name or topic pattern; /agents/** matches all topics \
                    in a namespace"},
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
            "name": {
                "type": "string",
                "description": "/namespace/topic, optionally with more path segments"
            },
            "intent": {
                "enum": intents,
                "description": "The topic's use case, which determines the defaults of its other \
                    settings"
            },
            "delivery": {
                "enum": ["Reliable", "NonReliable"],
                "description": "The delivery mode; without it and an intent, a new topic is an \
                    event_stream"
            },
            "dispatch_strategy": {
                "enum": ["reliable", "non_reliable"], "description": "Alias of `delivery`"
            },
            "partitions": {"type": "integer", "minimum": 1,
                "maximum": crate::change::PARTITIONS_MAX,
                "description": "Number of partitions, which can be increased but not reduced. Omit \
                    it for a topic without partitions"},
            "wal_sync": {"enum": ["async", "os_cache_flush", "fsync_batch"],
                "description": "How far a publish is flushed before it is acknowledged; overrides \
                    the intent's default"},
            "persistence": {"enum": ["wal", "wal_shipped", "wal_buffered", "tier", "replicated"],
                "description": "Whether messages are stored only on the broker's disk or also on \
                    other brokers or in remote storage, and which copy a publish waits for; \
                    replicated is another name for tier"},
            "retention": object("", json!({
                "time": {"type": "string", "description": "7d, 12h, 30m, 45s, 500ms or forever"},
                "bytes": {
                    "type": ["string", "integer"],
                    "description": "10GiB, 500MB, bytes, or unlimited"
                },
            }), &[]),
            "dlq": {"anyOf": [
                {
                    "type": "string",
                    "description": "The dead-letter topic; overrides the intent's default"
                },
                object("", json!({
                    "topic": {"type": "string"},
                    "create": {"type": "boolean", "default": true,
                        "description": "Create the dead-letter topic if it is missing; if false, \
                            it must already exist"},
                }), &["topic"]),
            ]},
            "ordered": {"type": "boolean", "default": false,
                "description": "Make every subscription of the topic ordered"},
            "policies": policies,
            "labels": {
                "type": "object", "additionalProperties": {"type": ["string", "number", "boolean"]}
            },
            "queue": queue(),
            "schedules": {
                "type": "object",
                "additionalProperties": schedule(),
                "description": "Recurring messages, keyed by schedule name"
            },
            "schema": object("", json!({
                "subject": {"type": "string"},
                "validation": {"enum": ["none", "warn", "enforce"]},
                "payload_validation": {"type": "boolean"},
            }), &["subject"]),
            "schema_subject": {
                "type": "string", "description": "Shorthand for `schema` with only a subject"
            },
            "storage_mode": {
                "enum": ["local", "cloud_tiered"],
                "description": "Alias of `persistence`: local is wal; cloud_tiered is wal_buffered \
                    with a write buffer, else tier in a cluster, else wal_shipped"
            },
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
    object(
        "Task queue settings, which control how tasks are dispatched to workers",
        Map::from_iter(settings).into(),
        &[],
    )
}

fn schedule() -> Value {
    let keys = json!({
        "cron": {
            "type": "string",
            "description": "Cron expression: minute, hour, day, month, weekday, optionally \
                preceded by seconds"
        },
        "every": {
            "type": "string",
            "description": "A fixed interval to use instead of cron, such as 30s, 5m or 1h"
        },
        "timezone": {
            "type": "string",
            "default": "UTC",
            "description": "Time zone of the cron expression, such as Europe/Vienna"
        },
        "message": {"type": "string", "description": "The payload"},
        "key": {"type": "string", "description": "The routing key"},
        "attributes": {
            "type": "object", "additionalProperties": {"type": ["string", "number", "boolean"]}
        },
    });
    object("A message that the broker publishes on a recurring schedule", keys, &[])
}

/// Keys that templates do not have.
const TOPIC_ONLY_KEYS: [&str; 7] = [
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
    if let Some(keys) = settings.as_object_mut() {
        keys.retain(|key, _| !TOPIC_ONLY_KEYS.contains(&key.as_str()));
    }
    settings["pattern"] = json!({"type": "string",
        "description": "Topic name pattern: /agents/** matches all topics in a namespace, and * \
            matches one path segment"});
    settings["expires_after_idle"] = json!({"type": "string",
        "description": "Delete a topic that has no unfinished messages and was unused for this \
            long, such as 1h or 30m"});
    let about = "A template: the settings for topics that are created automatically on first \
        publish or subscribe";
    object(about, settings, &["pattern"])
}

fn subscription() -> Value {
    object(
        "A subscription, created before its first consumer connects",
        json!({
            "name": {"type": "string"},
            "type": {
                "enum": ["exclusive", "shared", "failover", "key_shared"], "default": "shared"
            },
            "start": {"type": "string",
                "description": "earliest, latest, offset:N, an RFC 3339 time or a date; used only \
                    when the subscription is created. By default, the earliest retained message, \
                    or a task queue's earliest unfinished one"},
            "ordered": {"type": "boolean",
                "description": "Deliver one message of a partition at a time, also across retries. \
                    In an audit log, false gives up its order"},
            "filter": {"type": "object",
                "additionalProperties": {"type": ["array", "string", "number", "boolean"],
                    "items": {"type": ["string", "number", "boolean"]}, "minItems": 1},
                "description": "Deliver only messages in which each of these attributes has one \
                    of its listed values"},
            "failure_policy": object("The retry and dead-letter policy; omitted values are \
                inherited from the topic", json!({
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

/// Returns the schema for the default persistence of topics when remote storage is configured.
fn new_topics() -> Value {
    json!({"enum": ["wal", "wal_shipped", "tier"], "default": "wal_shipped",
        "description": "The persistence level of the topics that name none"})
}
