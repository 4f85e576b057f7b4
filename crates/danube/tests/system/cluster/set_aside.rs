//! An operator deals with what a broker has set aside.

use super::Cluster;
use super::operator_errors::JOBS;
use super::pages::SET_ASIDE;
use serde_json::Value;
use std::path::PathBuf;

impl Cluster {
    /// Returns the entries that broker `at` has set aside, for a `pattern` in the page's table.
    /// Checks that the status lists them, and that the cluster is healthy all the same.
    #[track_caller]
    pub(super) fn find_set_aside(&self, at: usize, pattern: &'static str) -> Vec<PathBuf> {
        let (prefix, suffix) = SET_ASIDE.quote(pattern).split_once('*').expect("a pattern");
        let dir = self.nodes[at].data_dir().join(SET_ASIDE.quote("wal/set-aside"));
        self.until_status_says(&format!("{}*", dir.join(prefix).display()));
        self.until_healthy();
        let mut entries = Vec::new();
        for entry in std::fs::read_dir(dir).expect("listed").flatten() {
            let slash = if entry.path().is_dir() { "/" } else { "" };
            let name = format!("{}{slash}", entry.file_name().display());
            if name.starts_with(prefix) && name.ends_with(suffix) {
                entries.push(entry.path());
            }
        }
        assert!(!entries.is_empty(), "no entry matches {pattern}");
        entries
    }

    /// Deletes the entries of one kind, and checks that the status no longer lists that kind.
    #[track_caller]
    pub(super) fn delete_set_aside(&self, at: usize, pattern: &'static str) {
        for entry in self.find_set_aside(at, pattern) {
            if entry.is_dir() {
                std::fs::remove_dir_all(entry).expect("removed");
            } else {
                std::fs::remove_file(entry).expect("removed");
            }
        }
        let (prefix, _) = pattern.split_once('*').expect("a pattern");
        let dir = self.nodes[at].data_dir().join("wal/set-aside");
        let status = self.ok("cluster status");
        assert!(!status.contains(&dir.join(prefix).display().to_string()), "{status}");
    }
}

pub(super) fn json_lines(files: &[PathBuf]) -> Vec<Value> {
    let read = |file: &PathBuf| std::fs::read_to_string(file).expect("readable");
    let text: String = files.iter().map(read).collect();
    text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

fn text<'a>(line: &'a Value, field: &str) -> &'a str {
    line[field].as_str().unwrap_or_else(|| panic!("no {field} in {line}"))
}

/// Follows `docs/recovery/set-aside.md` for `sessions-*.jsonl`.
#[test]
fn a_task_and_a_signal_that_were_set_aside_can_be_sent_again() {
    let mut cluster = Cluster::start_without_replication();
    let order = format!("{JOBS}@name:order");
    cluster.ok(&format!("topics create {JOBS} --intent task_queue"));
    cluster.ok(&format!("tasks submit {JOBS} --task-name order -m earlier"));
    cluster.ok(&format!("tasks signal {order} paid 4711 --id payment-1"));
    let former = cluster.owner(JOBS);
    cluster.avoid(former);
    cluster.nodes[former].kill();
    cluster.until_declared_dead(former);
    cluster.force_move_from(cluster.ids[former]);
    cluster.until_moves_finish();
    cluster.ok(&format!("tasks submit {JOBS} --task-name order -m later"));
    cluster.nodes[former].restart();

    let lines = json_lines(&cluster.find_set_aside(former, "sessions-*.jsonl"));
    let (signals, tasks): (Vec<_>, Vec<_>) =
        lines.iter().partition(|line| line["signal"].is_string());
    let ([signal], [task]) = (&signals[..], &tasks[..]) else { panic!("{lines:?}") };
    assert_eq!(cluster.payloads(JOBS), ["later"]);
    assert!(!cluster.ok(&format!("tasks get {order}")).contains("paid"));

    cluster.ok(&format!("tasks submit {} -m {}", text(task, "topic"), text(task, "payload")));
    let id = text(signal, SET_ASIDE.quote("id"));
    assert_eq!(id, "payment-1");
    let name = text(signal, "signal");
    cluster.ok(&format!("tasks signal {order} {name} {} --id {id}", text(signal, "payload")));
    assert_eq!(cluster.payloads(JOBS), ["later", "earlier"]);
    let shown = cluster.ok(&format!("tasks get {order}"));
    assert!(shown.contains("paid") && shown.contains("4711"), "{shown}");
    cluster.delete_set_aside(former, "sessions-*.jsonl");
}
