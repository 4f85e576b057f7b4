//! Tests the precedence of configuration sources in a running broker, and that an invalid
//! configuration fails the start. Error texts are unit-tested with the configuration code.

use crate::harness::{Node, danube, danube_ok, danube_with};

fn file(text: &str) -> tempfile::NamedTempFile {
    let file = tempfile::NamedTempFile::new().expect("a temporary file can be made");
    std::fs::write(file.path(), text).expect("it can be written");
    file
}

#[test]
fn the_config_file_applies_and_flags_override_it() {
    // The file's `data_dir` cannot be created, so the broker starts only if the flag overrides it.
    let file = file("data_dir: /dev/null/data\nbootstrap_namespaces: [agents]\n");
    let path = file.path().display().to_string();
    let node = Node::start_with(&["--config-file", &path]);
    let admin = node.addresses().admin.as_str();
    let namespaces = danube_ok(&["ctl", "--endpoint", admin, "namespaces", "list"]);
    assert_eq!(namespaces.lines().collect::<Vec<_>>(), ["agents", "default", "system"]);
}

#[test]
fn an_exported_config_starts_an_identically_configured_broker() {
    let own = file("bootstrap_namespaces: [agents]\nstorage: {sync_interval_ms: 77}\n");
    let node = Node::start_with(&["--config-file", &own.path().display().to_string()]);
    let export = |node: &Node, flags: &[&str]| {
        danube(
            &[&["ctl", "--endpoint", &node.addresses().admin, "cluster", "export-config"], flags]
                .concat(),
        )
    };
    for format in ["yaml", "json"] {
        let exported = file("");
        let path = exported.path().display().to_string();
        let run = export(&node, &["--format", format, "--output", &path]);
        assert_eq!((run.code, run.stdout.as_str()), (0, ""), "{run:?}");
        let again = export(&Node::start_with(&["--config-file", &path]), &[]).stdout;
        assert!(again.contains("sync_interval_ms: 77") && again.contains("- agents"), "{again}");
    }
    assert!(export(&node, &["--output", "json"]).stdout.contains("\"format\""));
    let other = export(&node, &["--broker-id", "77"]);
    assert!(other.code != 0 && other.stderr.contains("--endpoint"), "{other:?}");
}

#[test]
fn the_endpoint_of_ctl_may_come_from_the_environment() {
    let node = Node::start();
    let environment = [("DANUBE_ADMIN_ENDPOINT", node.addresses().admin.as_str())];
    let run = danube_with(&["ctl", "namespaces", "list"], &environment);
    assert_eq!((run.code, run.stdout.as_str()), (0, "default\nsystem\n"));
}

#[test]
fn an_invalid_config_fails_the_start_with_a_usage_error() {
    let file = file("storage:\n  cach_bytes: 1\n");
    let path = file.path().display().to_string();
    let run = danube(&["start", "--config-file", &path]);
    assert_eq!((run.code, run.stdout.as_str()), (2, ""));
    assert!(run.stderr.contains(&path), "{}", run.stderr);
    assert!(run.stderr.contains("`cach_bytes`"), "{}", run.stderr);
    assert!(run.stderr.contains("line 2"), "{}", run.stderr);

    let run = danube_with(&["start"], &[("DANUBE_MODE", "edge")]);
    assert_eq!(run.code, 2);
    assert!(run.stderr.contains("DANUBE_MODE: mode `edge`"), "{}", run.stderr);

    let run = danube_with(&["start"], &[("RUST_LOG", "danube=loudly")]);
    assert_eq!(run.code, 2);
    assert!(run.stderr.contains("RUST_LOG"), "{}", run.stderr);
}

#[test]
fn a_configuration_may_use_anchors_tags_and_other_number_bases() {
    let config = file(
        "policies:\n  max_producers_per_topic: &most 0x20\n  max_consumers_per_topic: *most\n  \
         max_publish_rate: !!int 0o17\nbootstrap_namespaces: [!!str agents]\n",
    );
    let node = Node::start_with(&["--config-file", &config.path().display().to_string()]);
    let admin = node.addresses().admin.as_str();
    let export = ["ctl", "--endpoint", admin, "cluster", "export-config", "--format", "json"];
    let config: serde_json::Value = serde_json::from_str(&danube_ok(&export)).expect("JSON");
    let names = ["max_producers_per_topic", "max_consumers_per_topic", "max_publish_rate"];
    assert_eq!(names.map(|name| config["policies"][name].clone()), [32, 32, 15]);
    assert_eq!(config["bootstrap_namespaces"], serde_json::json!(["agents"]));

    let contexts = file("contexts:\n  a: &local {endpoint: 'h:1'}\n  b: *local\n");
    let path = contexts.path().display().to_string();
    let listed = danube_with(&["ctl", "context", "list"], &[("DANUBE_CONTEXT_FILE", &path)]);
    assert!(listed.stdout.contains("b  h:1"), "{listed:?}");
}
