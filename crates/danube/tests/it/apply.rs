//! Tests `danube ctl apply`, `diff`, `export` and `drift` against a broker, including broker kills
//! and concurrent applies.

use crate::harness::{Node, Run, command, danube, danube_ok};
use serde_json::Value;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use tempfile::TempDir;

const MANIFEST: &str = "namespaces:
  - agents
topics:
  - name: /agents/events
    intent: agent_event_mesh
    partitions: 3
  - name: /agents/tasks
    intent: task_queue
    partitions: 6
  - name: /agents/tool-audit
    intent: tool_invocation_log
";

fn ctl(node: &Node, arguments: &[&str]) -> Run {
    danube(&[&["ctl", "--endpoint", node.addresses().admin.as_str()], arguments].concat())
}

#[track_caller]
fn ctl_ok(node: &Node, arguments: &[&str]) -> String {
    danube_ok(&[&["ctl", "--endpoint", node.addresses().admin.as_str()], arguments].concat())
}

/// Writes `text` to the file `name` in `temp_dir` and returns its path.
fn file(temp_dir: &TempDir, name: &str, text: &str) -> PathBuf {
    let path = temp_dir.path().join(name);
    std::fs::write(&path, text).expect("a temporary directory can be written");
    path
}

fn text(path: &Path) -> &str {
    path.to_str().expect("temporary paths are text")
}

fn temp_dir() -> TempDir {
    tempfile::tempdir().expect("a temporary directory can be made")
}

#[test]
fn replace_recreates_a_topic_and_needs_force_to_discard_its_data() {
    let node = Node::start();
    let temp_dir = temp_dir();
    let topic = "/default/t";
    ctl_ok(&node, &["topics", "create", topic, "--intent", "task_queue", "--partitions", "2"]);
    for _ in 0..5 {
        ctl_ok(&node, &["topics", "publish", topic, "-m", "old"]);
    }
    let declared = "topics: [{name: /default/t, intent: task_queue, dlq: /default/failed, \
                    subscriptions: [{name: w}]}]";
    let path = file(&temp_dir, "t.yaml", declared);
    let replace = ["apply", "-f", text(&path), "--replace", topic];
    assert_eq!(ctl(&node, &["apply", "-f", text(&path)]).code, 1, "fewer partitions");
    let refused = ctl(&node, &replace);
    assert_eq!(refused.code, 1, "{refused:?}");
    assert!(
        refused.stdout.contains("it has 5 messages and 1 producer, which would be lost"),
        "{refused:?}"
    );
    let done = ctl(&node, &[&replace[..], &["--force"]].concat());
    assert_eq!(done.code, 0, "{done:?}");
    assert!(done.stdout.contains("replaced  topic        /default/t"), "{}", done.stdout);
    assert_eq!(ctl(&node, &replace).code, 0, "a second run has nothing to replace");
    // The subscription starts at the beginning of the new topic and uses the declared DLQ.
    ctl_ok(&node, &["topics", "publish", topic, "-m", "new"]);
    let output = ctl_ok(&node, &["topics", "describe", topic, "--output", "json"]);
    let described: Value = serde_json::from_str(&output).expect("JSON");
    assert_eq!(described["subscriptions"][0]["backlog"], 1, "{output}");
    assert_eq!(described["intent"]["dead_letter_topic"], "/default/failed", "{output}");
    let explained = ctl_ok(&node, &["topics", "explain", topic]);
    assert!(explained.contains("/default/failed"), "{explained}");
}

#[test]
fn validate_only_checks_a_manifest_without_a_broker() {
    let temp_dir = temp_dir();
    let offline = |path: &Path| {
        let endpoint = "http://127.0.0.1:1"; // Never contacted.
        danube(&["ctl", "--endpoint", endpoint, "apply", "-f", text(path), "--validate-only"])
    };
    let run = offline(&file(&temp_dir, "good.yaml", MANIFEST));
    assert_eq!(run.code, 0, "{run:?}");
    assert!(
        run.stdout.ends_with("4 entries are valid; no broker was contacted\n"),
        "{}",
        run.stdout
    );
    let run = offline(&file(&temp_dir, "wrong.yaml", "topics: [{name: t, intnet: audit_log}]"));
    assert_eq!(run.code, 2, "{run:?}");
    assert!(run.stderr.contains("did you mean `intent`?"), "{}", run.stderr);
}

/// Returns a manifest with `count` topics whose WAL sync mode is `mode`.
fn many(count: usize, mode: &str) -> String {
    let topics = (0..count)
        .map(|n| format!("  - {{name: /many/t-{n}, intent: audit_log, wal_sync: {mode}}}\n"));
    format!("namespaces: [many]\ntopics:\n{}", topics.collect::<String>())
}

/// Returns the printed plan without its summary line.
fn plan(run: &Run) -> String {
    let lines = run.stdout.trim_end().rsplit_once('\n');
    lines.map(|(lines, _)| lines.to_owned()).unwrap_or_default()
}

#[test]
fn a_manifest_is_planned_applied_and_then_unchanged() {
    let node = Node::start();
    let temp_dir = temp_dir();
    let path = file(&temp_dir, "cluster-topology.yaml", MANIFEST);
    let dry = ctl(&node, &["apply", "-f", text(&path), "--dry-run"]);
    assert_eq!(dry.code, 10, "something would change: {dry:?}");
    assert!(dry.stdout.contains("create    topic        /agents/tasks"), "{}", dry.stdout);
    assert!(
        !ctl_ok(&node, &["namespaces", "list"]).contains("agents"),
        "a dry run changes nothing"
    );
    assert_eq!(ctl(&node, &["diff", "-f", text(&path)]).code, 1);
    let real = ctl(&node, &["apply", "-f", text(&path)]);
    assert_eq!(real.code, 0, "{real:?}");
    assert_eq!(plan(&dry).replace("create ", "created"), plan(&real), "the run matches the plan");
    assert!(real.stdout.ends_with("4 created, 0 updated, 0 pruned, 0 unchanged\n"), "{real:?}");
    for arguments in [&["apply", "-f", text(&path)][..], &["apply", "-f", text(&path), "--dry-run"]]
    {
        let again = ctl(&node, arguments);
        assert_eq!(again.code, 0, "{again:?}");
        assert!(again.stdout.ends_with("4 unchanged\n"), "{again:?}");
    }
    assert_eq!(ctl(&node, &["diff", "-f", text(&path)]).code, 0);
    let described = ctl_ok(&node, &["topics", "describe", "/agents/tool-audit"]);
    assert!(described.contains("Intent: audit_log"), "{described}");
}

#[test]
fn an_invalid_or_conflicting_manifest_changes_nothing_and_the_error_locates_it() {
    let node = Node::start();
    let temp_dir = temp_dir();
    ctl_ok(&node, &["topics", "create", "/default/live", "--intent", "realtime"]);
    let before = ctl_ok(&node, &["metadata", "list", "/", "--output", "json"]);
    let wrong = file(
        &temp_dir,
        "wrong.yaml",
        "namespaces: [agents]\ntopics:\n  - name: /agents/t\n    intnet: audit_log\n",
    );
    let run = ctl(&node, &["apply", "-f", text(&wrong)]);
    assert_eq!((run.code, run.stdout.as_str()), (2, ""), "{run:?}");
    let at = format!("{}:4: topic: unknown key `intnet`; did you mean `intent`?", wrong.display());
    assert!(run.stderr.contains(&at), "{}", run.stderr);
    let impossible = "namespaces: [agents]\ntopics:\n  - {name: /agents/new, intent: audit_log}\n  \
        - {name: /default/live, intent: audit_log}\n";
    let impossible = file(&temp_dir, "impossible.yaml", impossible);
    let run = ctl(&node, &["apply", "-f", text(&impossible)]);
    assert_eq!(run.code, 1, "{run:?}");
    assert!(run.stdout.contains("conflict  topic        /default/live"), "{}", run.stdout);
    assert!(run.stderr.contains("nothing was changed"), "{}", run.stderr);
    assert_eq!(ctl_ok(&node, &["metadata", "list", "/", "--output", "json"]), before);
}

#[test]
fn applying_an_export_changes_nothing() {
    let mut node = Node::start();
    let temp_dir = temp_dir();
    let topic = "/default/jobs";
    ctl_ok(&node, &["topics", "create", topic, "--intent", "task_queue", "--partitions", "2"]);
    ctl_ok(
        &node,
        &["topics", "configure", topic, "--retention-time", "3d", "--limit", "max_publish_rate=9"],
    );
    ctl_ok(&node, &["topics", "create-subscription", topic, "-s", "w", "--type", "key_shared"]);
    ctl_ok(
        &node,
        &["topics", "set-failure-policy", topic, "-s", "w", "--max-redelivery-count", "9"],
    );
    ctl_ok(
        &node,
        &["namespaces", "set-policies", "default", "--limit", "max_producers_per_topic=7"],
    );
    let exported = ctl_ok(&node, &["export"]);
    let path = file(&temp_dir, "all.yaml", &exported);
    let applied = ctl(&node, &["apply", "-f", text(&path)]);
    assert_eq!(applied.code, 0, "{applied:?}");
    assert!(applied.stdout.contains("0 created, 0 updated"), "{}\n{exported}", applied.stdout);
    // The export reproduces the same objects on another broker, and is the same after a restart.
    let other = Node::start();
    assert_eq!(ctl(&other, &["apply", "-f", text(&path)]).code, 0);
    assert_eq!(ctl_ok(&other, &["export"]), exported);
    node.kill();
    node.restart();
    assert_eq!(ctl_ok(&node, &["export"]), exported);
}

#[test]
fn drift_reports_who_changed_what_and_apply_reverts_it() {
    let node = Node::start();
    let temp_dir = temp_dir();
    let manifest = "topics:\n  - name: jobs\n    intent: task_queue\n    subscriptions: \
        [{name: w, failure_policy: {max_redelivery_count: 8}}]\n";
    let path = file(&temp_dir, "m.yaml", manifest);
    assert_eq!(ctl(&node, &["apply", "-f", text(&path)]).code, 0);
    assert_eq!(ctl(&node, &["drift"]).code, 0);
    let set = command()
        .args(["ctl", "--endpoint", &node.addresses().admin, "topics", "set-failure-policy"])
        .args(["/default/jobs", "-s", "w", "--max-redelivery-count", "2"])
        .env("USER", "bob")
        .output()
        .expect("the binary was built for this test");
    assert!(set.status.success());
    let drift = ctl(&node, &["drift", "--output", "json"]);
    assert_eq!(drift.code, 1, "{drift:?}");
    let drift: Value = serde_json::from_str(&drift.stdout).expect("JSON");
    let found = &drift["drift"][0];
    assert_eq!((&found["kind"], &found["how"]), (&"subscription".into(), &"changed".into()));
    assert_eq!(found["fields"][0]["old"], 8);
    assert_eq!(found["fields"][0]["new"], 2);
    assert!(found["changed_by"].as_str().is_some_and(|by| by.starts_with("bob from ")), "{found}");
    assert_eq!(ctl(&node, &["apply", "-f", text(&path)]).code, 0);
    assert_eq!(ctl(&node, &["drift"]).code, 0);
}

#[test]
fn prune_deletes_undeclared_topics_and_needs_force_to_delete_data() {
    let node = Node::start();
    let temp_dir = temp_dir();
    let both = file(
        &temp_dir,
        "both.yaml",
        "topics: [{name: a, intent: audit_log}, {name: b, intent: audit_log}]",
    );
    let one = file(&temp_dir, "one.yaml", "topics: [{name: a, intent: audit_log}]");
    assert_eq!(ctl(&node, &["apply", "-f", text(&both)]).code, 0);
    let kept = ctl(&node, &["apply", "-f", text(&one)]);
    assert_eq!(kept.code, 0);
    assert!(kept.stderr.contains("--prune removes them: topic `/default/b`"), "{}", kept.stderr);
    ctl_ok(&node, &["topics", "publish", "/default/b", "-m", "precious"]);
    let blocked = ctl(&node, &["apply", "-f", text(&one), "--prune"]);
    assert_eq!(blocked.code, 1, "{blocked:?}");
    assert!(
        blocked.stdout.contains("it has 1 message and 1 producer; give --force"),
        "{}",
        blocked.stdout
    );
    assert!(ctl_ok(&node, &["topics", "list"]).contains("/default/b"));
    assert_eq!(ctl(&node, &["apply", "-f", text(&one), "--prune", "--force"]).code, 0);
    assert!(!ctl_ok(&node, &["topics", "list"]).contains("/default/b"));
}

#[test]
fn schema_files_are_relative_to_the_manifest_and_env_expands_variables() {
    let node = Node::start();
    let temp_dir = temp_dir();
    file(
        &temp_dir,
        "order.json",
        r#"{"type": "object", "properties": {"id": {"type": "string"}}}"#,
    );
    let manifest = "schemas: [{subject: orders, type: json_schema, file: order.json}]\n\
        topics:\n  - {name: \"${TOPIC}\", intent: event_stream, schema: {subject: orders, \
        validation: enforce}}\n";
    let path = file(&temp_dir, "m.yaml", manifest);
    let with_env = |value: Option<&str>| -> Run {
        let mut command = command();
        command.args([
            "ctl",
            "--endpoint",
            &node.addresses().admin,
            "apply",
            "--env",
            "-f",
            text(&path),
        ]);
        value.map(|value| command.env("TOPIC", value));
        command.output().expect("the binary was built for this test").into()
    };
    let unset = with_env(None);
    assert_eq!(unset.code, 2, "{unset:?}");
    assert!(unset.stderr.contains("m.yaml:3: variable `TOPIC` is not set"), "{}", unset.stderr);
    assert_eq!(with_env(Some("orders")).code, 0);
    let again = with_env(Some("orders"));
    assert!(again.stdout.contains("2 unchanged"), "{again:?}");
    let config = ctl_ok(&node, &["topics", "get-schema-config", "/default/orders"]);
    assert!(config.contains("enforce"), "{config}");
}

fn spawn(node: &Node, path: &Path) -> Child {
    command()
        .args(["ctl", "--endpoint", &node.addresses().admin, "apply", "-f", text(path)])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary was built for this test")
}

#[test]
fn concurrent_applies_leave_one_consistent_state_and_report_a_conflict() {
    let node = Node::start();
    let temp_dir = temp_dir();
    let first = file(&temp_dir, "first.yaml", &many(400, "async"));
    let second = file(&temp_dir, "second.yaml", &many(400, "os_cache_flush"));
    let runs = [spawn(&node, &first), spawn(&node, &second)]
        .map(|child| Run::from(child.wait_with_output().expect("a child process of this test")));
    let won = runs.iter().filter(|run| run.code == 0).count();
    assert!(won >= 1, "{runs:?}");
    for run in runs.iter().filter(|run| run.code != 0) {
        assert_eq!(run.code, 1, "{run:?}");
        assert!(run.stderr.contains("conflict: another apply is in progress"), "{}", run.stderr);
    }
    let same = [&first, &second].map(|path| ctl(&node, &["diff", "-f", text(path)]).code == 0);
    assert_eq!(same.iter().filter(|same| **same).count(), 1, "exactly one manifest matches");
}

#[test]
fn the_next_apply_completes_one_interrupted_by_a_broker_kill() {
    let mut node = Node::start();
    let temp_dir = temp_dir();
    let path = file(&temp_dir, "many.yaml", &many(1_500, "async"));
    let mut child = spawn(&node, &path);
    // Changes are applied in batches. Kill the broker once the first topics exist.
    let count = |node: &Node| {
        let listed = ctl(node, &["namespaces", "topics", "many", "--output", "json"]);
        listed.stdout.matches("/many/t-").count()
    };
    while count(&node) == 0 && child.try_wait().expect("a child process of this test").is_none() {}
    node.kill();
    let interrupted = Run::from(child.wait_with_output().expect("a child process of this test"));
    node.restart();
    let created = count(&node);
    assert!(interrupted.code != 0 || created == 1_500, "{interrupted:?}");
    let completed = ctl(&node, &["apply", "-f", text(&path)]);
    assert_eq!(completed.code, 0, "{}", completed.stderr);
    assert_eq!(count(&node), 1_500);
    assert_eq!(ctl(&node, &["diff", "-f", text(&path)]).code, 0);
}

#[test]
fn a_manifest_can_come_from_stdin_and_a_directory() {
    let node = Node::start();
    let temp_dir = temp_dir();
    let mut child = command()
        .args(["ctl", "--endpoint", &node.addresses().admin, "apply", "-f", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("the binary was built for this test");
    let mut stdin = child.stdin.take().expect("piped");
    stdin.write_all(br#"{"namespaces": ["a"]}"#).expect("a pipe can be written");
    drop(stdin);
    assert!(child.wait().expect("a child process of this test").success());
    file(&temp_dir, "1.yaml", "namespaces: [a]");
    file(&temp_dir, "2.yml", "topics: [{name: /a/t}]");
    let both = ctl(&node, &["apply", "-f", text(temp_dir.path())]);
    assert_eq!(both.code, 0, "{both:?}");
    assert!(both.stdout.contains("1 created, 0 updated, 0 pruned, 1 unchanged"), "{both:?}");
}

#[test]
fn a_5_mib_manifest_is_applied_and_at_most_100_errors_are_reported() {
    let node = Node::start();
    let temp_dir = TempDir::new().expect("a directory");
    let large =
        format!("{}namespaces: [large]\n", format!("#{}\n", "x".repeat(1_022)).repeat(5 << 10));
    ctl_ok(&node, &["apply", "-f", text(&file(&temp_dir, "large.yml", &large))]);
    assert!(ctl_ok(&node, &["namespaces", "list"]).contains("large"));

    let wrong = file(&temp_dir, "wrong.yml", &format!("topics: [{}]", "a,".repeat(500_000)));
    let refused = ctl(&node, &["apply", "-f", text(&wrong)]);
    assert!(refused.code != 0 && refused.stderr.contains("has 100 errors"), "{refused:?}");
}
