//! Tests that the schemas of an earlier release are preserved and enforced: each type, several
//! versions, a reference, a deleted version and compatibility rules.

use crate::archive::{Archive, ctl, field_of_each, json, succeeds};
use crate::harness::{Node, danube};

#[test]
fn the_data_of_e5eacec0_opens() {
    opens("e5eacec0");
}

#[test]
fn the_data_of_aa9f8e8f_opens() {
    opens("aa9f8e8f");
}

fn opens(commit: &str) {
    let archive = Archive::unpack(commit, "schemas");
    let node = archive.start("data", &[]);
    archive.assert_unchanged(&node, &[]);
    assert_schemas_apply(&node);
}

#[test]
fn the_backup_of_e5eacec0_is_restored() {
    let archive = Archive::unpack("e5eacec0", "schemas");
    let node = archive.restore_backup();
    archive.assert_unchanged(&node, &[]);
    assert_schemas_apply(&node);
}

fn assert_schemas_apply(node: &Node) {
    for subject in ["orders", "events", "pings"] {
        let publish = format!("topics publish /default/{subject} -m");
        succeeds(node, &format!(r#"{publish} {{"id":4}}"#));
        assert_ne!(ctl(node, &[], &format!(r#"{publish} {{"id":"four"}}"#)).code, 0, "{subject}");

        // The release's fingerprint must still identify the definition.
        let first = succeeds(node, &format!("schemas get --subject {subject} --version 1"));
        let text = |field: &str| first[field].as_str().expect("text");
        let endpoint = &node.addresses().admin;
        let register = ["ctl", "--endpoint", endpoint, "schemas", "register", subject];
        let schema = ["--schema-type", text("schema_type"), "--schema", text("definition")];
        let registered = json(&danube(&[&register[..], &schema, &["-o", "json"]].concat()));
        assert_eq!(registered["version"], 1, "{subject}");
    }
    assert_ne!(ctl(node, &[], "topics publish /default/number -m 123").code, 0);

    let register = |field: &str| {
        let fields = format!(r#"[{{"name":"id","type":"long"}},{field}]"#);
        let schema = format!(r#"{{"type":"record","name":"Order","fields":{fields}}}"#);
        ctl(node, &[], &format!("schemas register orders --schema-type avro --schema {schema}"))
    };
    assert_ne!(register(r#"{"name":"count","type":"long"}"#).code, 0, "it is incompatible");
    assert_eq!(register(r#"{"name":"count","type":"long","default":1}"#).code, 0);
    let versions = succeeds(node, "schemas versions orders");
    assert_eq!(field_of_each(&versions, "version"), [1, 2, 3, 5], "version 4 was deleted");
}
