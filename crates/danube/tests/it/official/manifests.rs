//! Manifests in the existing product's keys.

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
    child.wait_with_output().expect("our own child").into()
}

/// A manifest, and what a command prints after it was applied.
const TAKEN: &[(&str, &[&str], &str)] = &[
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
        "schemas: [{subject: leaf, type: string}]\ntopics: [{name: /plants/c, schema_subject: leaf}]",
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
fn every_key_that_has_meaning_here_is_taken() {
    let node = Node::start();
    for (manifest, look, expected) in TAKEN {
        let applied = ctl(&node, &["apply", "-f", "-"], manifest);
        assert_eq!(applied.code, 0, "{manifest}: {applied:?}");
        let found = ctl(&node, look, "");
        assert!(found.stdout.contains(expected), "{manifest}: {found:?}");
        let again = ctl(&node, &["apply", "-f", "-"], manifest);
        assert!(again.stdout.contains("0 created, 0 updated"), "{manifest}: {again:?}");
    }
}

/// A manifest whose second line is wrong, and what is said of it.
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
fn what_is_wrong_or_not_there_is_told_with_its_line_and_nothing_is_applied() {
    let node = Node::start();
    let before = ctl(&node, &["metadata", "list", "/", "--output", "json"], "").stdout;
    for (line, why) in REFUSED {
        let run =
            ctl(&node, &["apply", "-f", "-"], &format!("namespaces: [made-by-mistake]\n{line}\n"));
        assert_eq!((run.code, run.stdout.as_str()), (2, ""), "{line}: {run:?}");
        assert!(run.stderr.contains("stdin:2: "), "{line}: {}", run.stderr);
        assert!(run.stderr.contains(why), "{line}: {}", run.stderr);
    }
    assert_eq!(ctl(&node, &["metadata", "list", "/", "--output", "json"], "").stdout, before);
}

#[test]
fn prune_leaves_what_somebody_uses_unless_it_is_forced_and_what_is_built_in_always() {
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
    let why = "it has the subscription `gardener`; give --force";
    assert!(refused.stdout.contains(why), "{}", refused.stdout);
    // A namespace goes only when it is empty, whatever is forced.
    assert_eq!(ctl(&node, &["topics", "create", "/shed/by-hand"], "").code, 0);
    let full = apply("topics: []", &["--prune", "--force"]);
    assert!(full.stdout.contains("/shed/by-hand"), "{full:?}");
    assert_eq!(full.code, 1, "{full:?}");
    let forced = apply("namespaces: [shed]", &["--prune", "--force"]);
    assert_eq!(forced.code, 0, "{forced:?}");
    assert!(forced.stdout.contains("pruned    topic        /shed/a\n"), "{}", forced.stdout);
    assert!(forced.stdout.contains("it is built in, and stays"), "{}", forced.stdout);
    assert!(forced.stdout.ends_with("1 pruned, 2 unchanged\n"), "{}", forced.stdout);
}

#[test]
fn a_store_is_declared_tried_and_used_by_topics_of_the_same_manifest() {
    let (node, dir) = (Node::start(), tempfile::tempdir().expect("a directory"));
    let root = dir.path().display();
    let manifest = format!(
        "shared_fs: {{root: {root}}}\ntopics: [{{name: kept, intent: task_queue, storage_mode: cloud_tiered}}]"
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
