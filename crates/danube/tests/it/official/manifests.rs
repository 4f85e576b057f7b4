//! Manifests that use the keys of the upstream project.

use crate::harness::{Node, Run, command};
use std::io::Write;
use std::process::Stdio;

fn ctl(node: &Node, arguments: &[&str], stdin: &str) -> Run {
    let mut child = command()
        .args(["ctl", "--endpoint", node.addresses().admin.as_str()])
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary was built for this test");
    let mut input = child.stdin.take().expect("piped");
    input.write_all(stdin.as_bytes()).expect("a pipe can be written");
    drop(input);
    child.wait_with_output().expect("the child process can be reaped").into()
}

/// Valid manifests, each with a command to run after applying it and text that the command prints.
const ACCEPTED: &[(&str, &[&str], &str)] = &[
    ("namespaces: [/plants, herbs]", &["namespaces", "list"], "plants"),
    (
        "topics: [{name: /plants/water, intent: task_queue, partitions: 2}]",
        &["topics", "describe", "/plants/water"],
        "task_queue",
    ),
    (
        "topics: [{name: /plants/a, dispatch_strategy: reliable}]",
        &["topics", "describe", "/plants/a"],
        "Delivery: Reliable",
    ),
    (
        "topics: [{name: /plants/b, dispatch_strategy: non_reliable}]",
        &["topics", "describe", "/plants/b"],
        "Delivery: NonReliable",
    ),
    (
        "schemas: [{subject: leaf, type: string}]\n\
         topics: [{name: /plants/c, schema_subject: leaf}]",
        &["topics", "get-schema-config", "/plants/c"],
        "leaf",
    ),
    (
        "topics: [{name: /plants/d, intent: audit_log, storage_mode: local}]",
        &["topics", "describe", "/plants/d"],
        "audit_log",
    ),
    ("write_buffer: {enabled: false}\nnamespaces: [pots]", &["namespaces", "list"], "pots"),
    (r#"{"namespaces": ["bees"], "topics": []}"#, &["namespaces", "list"], "bees"),
];

#[test]
fn every_supported_upstream_key_is_applied() {
    let node = Node::start();
    for (manifest, command_line, expected) in ACCEPTED {
        let applied = ctl(&node, &["apply", "-f", "-"], manifest);
        assert_eq!(applied.code, 0, "{manifest}: {applied:?}");
        let found = ctl(&node, command_line, "");
        assert!(found.stdout.contains(expected), "{manifest}: {found:?}");
        let again = ctl(&node, &["apply", "-f", "-"], manifest);
        assert!(again.stdout.contains("0 created, 0 updated"), "{manifest}: {again:?}");
    }
}

/// Invalid manifest lines, each with its expected error. The test puts them on line 2.
const REFUSED: &[(&str, &str)] = &[
    ("shared_fs: {rot: /mnt/x}", "did you mean `root`?"),
    ("object_store: {root: b, options: {region: r}}", "backend"),
    ("write_buffer: {enabled: true, endpoints: [v:6379]}", "such as redis://"),
    ("write_buffer: {endpoints: [redis://v:6379]}", "has no `enabled`"),
    ("load_manager: {assignment_strategy: fast}", "weighted_load"),
    ("load_manager: {rebalancing: {check_interval_seconds: 0}}", "between 1 s and one year"),
    ("load_manger: {}", "did you mean `load_manager`?"),
    ("topics: [{name: t, storage_mode: s3}]", "known are local, cloud_tiered"),
    ("topics: [{name: t, dispatch_strategy: fast}]", "unknown delivery `fast`"),
    ("topics: [{name: t, dispatch_stratgy: reliable}]", "did you mean `dispatch_strategy`?"),
    ("topics: [{name: t, schema_subject: ''}]", "`schema_subject`: "),
    ("topics: [{name: t, intent: chat}]", "unknown intent `chat`"),
    ("topics: [{name: t, partitions: some}]", "`partitions`: `some` is not a number"),
    (
        "topics: [{name: t, delivery: Reliable, dispatch_strategy: reliable}]",
        "`dispatch_strategy` duplicates `delivery` in line 2",
    ),
    (
        "topics: [{name: t, schema: {subject: s}, schema_subject: s}]",
        "`schema_subject` duplicates `schema` in line 2",
    ),
    (
        "topics: [{name: t, intent: realtime, dispatch_strategy: reliable}]",
        "means delivery NonReliable, and Reliable is declared",
    ),
];

#[test]
fn invalid_manifests_are_rejected_with_a_line_number_and_nothing_is_applied() {
    let node = Node::start();
    let before = ctl(&node, &["metadata", "list", "/", "--output", "json"], "").stdout;
    for (line, expected_error) in REFUSED {
        let run =
            ctl(&node, &["apply", "-f", "-"], &format!("namespaces: [made-by-mistake]\n{line}\n"));
        assert_eq!((run.code, run.stdout.as_str()), (2, ""), "{line}: {run:?}");
        assert!(run.stderr.contains("stdin:2: "), "{line}: {}", run.stderr);
        assert!(run.stderr.contains(expected_error), "{line}: {}", run.stderr);
    }
    assert_eq!(ctl(&node, &["metadata", "list", "/", "--output", "json"], "").stdout, before);
}

#[test]
fn prune_keeps_resources_in_use_unless_forced_and_always_keeps_built_in_ones() {
    let node = Node::start();
    let apply = |manifest: &str, more: &[&str]| {
        ctl(&node, &[&["apply", "-f", "-"], more].concat(), manifest)
    };
    let both = "namespaces: [default, shed]\ntopics: [{name: /shed/a, intent: task_queue}]";
    assert_eq!(apply(both, &[]).code, 0);
    let made = ctl(&node, &["topics", "create-subscription", "/shed/a", "-s", "gardener"], "");
    assert_eq!(made.code, 0, "{made:?}");
    let refused = apply("namespaces: [shed]", &["--prune"]);
    assert_eq!(refused.code, 1, "{refused:?}");
    let expected_error = "it has the subscription `gardener`; give --force";
    assert!(refused.stdout.contains(expected_error), "{}", refused.stdout);
    // A namespace that still has topics is not pruned, even with --force.
    assert_eq!(ctl(&node, &["topics", "create", "/shed/by-hand"], "").code, 0);
    let full = apply("topics: []", &["--prune", "--force"]);
    assert!(full.stdout.contains("/shed/by-hand"), "{full:?}");
    assert_eq!(full.code, 1, "{full:?}");
    let forced = apply("namespaces: [shed]", &["--prune", "--force"]);
    assert_eq!(forced.code, 0, "{forced:?}");
    assert!(forced.stdout.contains("pruned    topic        /shed/a\n"), "{}", forced.stdout);
    assert!(forced.stdout.contains("it is built in and is not deleted"), "{}", forced.stdout);
    assert!(forced.stdout.ends_with("1 pruned, 2 unchanged\n"), "{}", forced.stdout);
}

#[test]
fn a_manifest_can_declare_a_store_and_topics_that_use_it() {
    let node = Node::start();
    let dir = tempfile::tempdir().expect("a directory");
    let root = dir.path().display();
    let manifest = format!(
        "shared_fs: {{root: {root}}}\n\
         topics: [{{name: kept, intent: task_queue, storage_mode: cloud_tiered}}]"
    );
    let nowhere = manifest.replace(&root.to_string(), "/there/is/none");
    let refused = ctl(&node, &["apply", "-f", "-"], &nowhere);
    assert!(
        refused.code == 1 && refused.stderr.contains("cannot open the object store"),
        "{refused:?}"
    );
    assert!(!ctl(&node, &["topics", "list"], "").stdout.contains("kept"), "nothing was changed");
    let applied = ctl(&node, &["apply", "-f", "-"], &manifest);
    assert_eq!(applied.code, 0, "{applied:?}");
    let status = ctl(&node, &["cluster", "storage", "status"], "").stdout;
    assert!(status.contains("shared_fs") && status.contains("Topics: 2 require"), "{status}");
    let again = ctl(&node, &["apply", "-f", "-"], &manifest);
    assert!(again.stdout.contains("0 created, 0 updated"), "{again:?}");
}
