//! Tests of the sections `edge` and `mqtt`, and of the node role.

use super::*;

const EDGE: &str = "edge: {edge_name: e, cluster_url: 'http://127.0.0.1:1'}\n";
const UPSTREAM: &str = "\
edge: {edge_name: e, cluster_url: 'http://127.0.0.1:1', token: '', heartbeat_interval_ms: 5000}
replicator: {batch_size: 100, batch_timeout_ms: 1000}
mqtt:
  ingestion: {batch_size: 100, batch_timeout_ms: 500}
  topic_mappings:
    - {mqtt_pattern: a/+, danube_topic: /e/a, schema_subject: s, extract_attributes: {id: $1, a.b: \
    7}}
    - {mqtt_pattern: '#', danube_topic: /e/rest, validation_policy: none}
";

fn load_file(text: &str, pairs: &[(&str, &str)]) -> Result<Settings, Failure> {
    let file = file(text);
    load(&Flags { config_file: Some(file.path().into()), ..Flags::default() }, pairs)
}

#[test]
fn upstreams_file_means_the_same_when_exported_or_nested_in_a_recovery_file() {
    let broker = load_file(UPSTREAM, &[]).unwrap().broker;
    let edge = broker.edge.unwrap();
    let mqtt = broker.mqtt.unwrap();
    assert_eq!((&edge.token, edge.max_bytes, edge.schema_refresh.as_secs()), (&None, 10 << 30, 5));
    assert_eq!(edge.subjects.values().collect::<Vec<_>>(), ["s"]);
    assert_eq!((&*mqtt.listener.to_string(), mqtt.topic_mappings.len()), ("127.0.0.1:1883", 2));
    let exported = broker.config_files.unwrap();
    for text in
        [format!("edge:\n  {}", UPSTREAM.replace('\n', "\n  ")), exported.yaml, exported.json]
    {
        let file = file(&text);
        let flags = Flags { recovery_config: Some(file.path().into()), ..Flags::default() };
        let again = load(&flags, &[]).unwrap().broker;
        assert_eq!((again.edge.as_ref(), again.mqtt.as_ref()), (Some(&edge), Some(&mqtt)));
    }
}

#[test]
fn variables_set_the_keys_and_the_token_is_never_shown() {
    let pairs = [
        ("DANUBE_EDGE__TOKEN", "hunter2\n"),
        ("DANUBE_EDGE__MAX_BYTES_PER_SECOND", "2KiB"),
        ("DANUBE_EDGE__WHEN_FULL", "Drop-Oldest"),
        ("DANUBE_MQTT__TOPIC_MAPPINGS", "[{mqtt_pattern: a, danube_topic: /e/b}]"),
    ];
    let broker = load_file(UPSTREAM, &pairs).unwrap().broker;
    assert!(!format!("{broker:?}").contains("hunter2"));
    let edge = broker.edge.unwrap();
    assert_eq!((edge.token.unwrap().expose(), edge.max_bytes_per_second), ("hunter2", 2048));
    assert_eq!(edge.when_full, danube_broker::WhenFull::DropOldest);
    assert_eq!(broker.mqtt.unwrap().topic_mappings.len(), 1);
    assert_eq!(load_file(EDGE, &[("DANUBE_MQTT__LISTENER", "off")]).unwrap().broker.mqtt, None);
}

#[test]
fn errors_name_the_source_and_the_key() {
    const MAPPINGS: &str = "DANUBE_MQTT__TOPIC_MAPPINGS";
    let errors = [
        ("DANUBE_JOIN", "true"),
        ("DANUBE_NODE_ROLE", "lake"),
        ("DANUBE_EDGE__EDGE_NAME", "system"),
        ("DANUBE_EDGE__EDGE_NAME", "a/b"),
        ("DANUBE_EDGE__CLUSTER_URL", "http://a:hunter2@127.0.0.1:1"),
        ("DANUBE_EDGE__TOKEN", "Bearer hunter2"),
        ("DANUBE_EDGE__TOKEN_FILE", "absent"),
        ("DANUBE_EDGE__MAX_BYTES", "0"),
        ("DANUBE_EDGE__WHEN_FULL", "drop"),
        ("DANUBE_EDGE__HEARTBEAT_INTERVAL_MS", "0"),
        ("DANUBE_MQTT__LISTENER", "127.0.0.1:8080"),
        ("DANUBE_MQTT__MAX_PAYLOAD_SIZE", "4MiB"),
        (MAPPINGS, "- mqtt_pattern: #"),
        (MAPPINGS, "[{mqtt_pattern: a, danube_topic: /other/a}]"),
        (MAPPINGS, "[{mqtt_pattern: a, danube_topic: /e/a, validation_policy: enforce}]"),
        (
            MAPPINGS,
            "[{mqtt_pattern: a, danube_topic: /e/a, schema_subject: a}, \
             {mqtt_pattern: b, danube_topic: /e/a, schema_subject: b}]",
        ),
    ]
    .map(|pair| load_file(EDGE, &[("DANUBE_MODE", "edge"), pair]).unwrap_err().message);
    expect![[r#"
        DANUBE_JOIN: join requires mode `cluster`, but the mode is `edge`
        DANUBE_NODE_ROLE: node_role `lake` is not a valid role
        DANUBE_EDGE__EDGE_NAME: edge.edge_name `system` is reserved; choose another name
        DANUBE_EDGE__EDGE_NAME: edge.edge_name `a/b` is invalid: namespace `a/b` contains '/'; allowed are letters, digits, `_`, `-` and `.`
        DANUBE_EDGE__CLUSTER_URL: edge.cluster_url `http://<redacted>@127.0.0.1:1` has a user or a query
        DANUBE_EDGE__TOKEN: edge.token `***` has a space or another character that no token has
        DANUBE_EDGE__TOKEN_FILE: edge.token_file `absent`: No such file or directory (os error 2)
        DANUBE_EDGE__MAX_BYTES: edge.max_bytes is 0, so no message could wait; set a size
        DANUBE_EDGE__WHEN_FULL: edge.when_full `drop` is not `refuse` or `drop_oldest`
        DANUBE_EDGE__HEARTBEAT_INTERVAL_MS: edge.heartbeat_interval_ms `0` must be at least 1
        DANUBE_MQTT__LISTENER: mqtt.listener `127.0.0.1:8080` is also the http_addr
        DANUBE_MQTT__MAX_PAYLOAD_SIZE: mqtt.max_payload_size is `4194304`; give 1 to 3145728
        DANUBE_MQTT__TOPIC_MAPPINGS: mqtt.topic_mappings: entry 1: mqtt_pattern is missing; put `#` in quotes, or it begins a comment
        DANUBE_MQTT__TOPIC_MAPPINGS: mqtt.topic_mappings: danube_topic `/other/a` is outside `/e/`, so it would not be forwarded
        DANUBE_MQTT__TOPIC_MAPPINGS: mqtt.topic_mappings: entry 1: validation_policy needs a schema_subject
        DANUBE_MQTT__TOPIC_MAPPINGS: mqtt.topic_mappings: `/e/a` can have only one schema_subject, not `a` and `b`"#]].assert_eq(&errors.join("\n").replace("environment variable ", ""));
    let twice = load_file("mqtt: {max_connections: 1}\nedge: {mqtt: {}}", &[]).unwrap_err();
    assert!(twice.message.contains("both `mqtt` and `edge.mqtt`"), "{twice:?}");
}

#[test]
fn the_role_and_the_exporters_file_decide_what_runs() {
    for (role, config, expected) in [
        ("all", "", NodeRole::Broker),
        ("all", "f", NodeRole::All("f".into())),
        ("broker", "f", NodeRole::Broker),
        ("Lakehouse", "f", NodeRole::Lakehouse("f".into())),
    ] {
        let pairs = [("DANUBE_NODE_ROLE", role), ("DANUBE_LAKEHOUSE_CONFIG", config)];
        assert_eq!(load(&Flags::default(), &pairs).unwrap().role, expected);
    }
}
