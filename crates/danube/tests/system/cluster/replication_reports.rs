//! What the commands, the console and the metrics report about replication, and the commands that
//! change it.

use super::Cluster;
use crate::harness::{Node, danube, get};
use serde_json::Value;

const JOBS: &str = "/default/jobs";
const ZONES: [&str; 3] = ["east", "west", "<b>\"north\""];

fn replication(cluster: &Cluster, command: &str) -> Value {
    cluster.json(command)["replication"].take()
}

fn describe(cluster: &Cluster) -> Value {
    cluster.json(&format!("topics describe {JOBS}"))
}

fn list(value: &Value) -> &[Value] {
    value.as_array().expect("a list")
}

fn mentions(value: &Value, text: &str) -> bool {
    value.as_str().is_some_and(|value| value.contains(text))
}

fn page(cluster: &Cluster, path: &str) -> String {
    get(&format!("{}{path}", cluster.nodes[cluster.ctl_target].addresses().http))
}

/// Returns the entry of `log` for the copy on broker `at`.
fn copy_on(cluster: &Cluster, log: &Value, at: usize) -> Value {
    let copy = list(&log["copies"]).iter().find(|copy| copy["broker_id"] == cluster.ids[at]);
    copy.cloned().unwrap_or_default()
}

#[track_caller]
fn until_replicated(cluster: &Cluster) {
    cluster.until("every log has three copies", |cluster| {
        let status = replication(cluster, "cluster status");
        let logs = list(&status["logs"]);
        logs.len() == 3 && logs.iter().all(|log| mentions(&log["survives"], "any one broker"))
    });
}

#[track_caller]
fn until_topic_survives(cluster: &Cluster, text: &str) {
    cluster.until(text, |cluster| mentions(&describe(cluster)["replication"]["survives"], text));
}

fn replicated_cluster() -> Cluster {
    let cluster = Cluster::start();
    until_replicated(&cluster);
    cluster
}

#[test]
fn every_broker_reports_the_copies_with_their_zones_as_text() {
    let mut cluster = Cluster::start_with_launcher(false, &|at, flags| {
        Node::start_with(&[flags, &["--zone", ZONES[at]]].concat())
    });
    until_replicated(&cluster);
    let created = cluster.ctl(&format!("topics create {JOBS} --intent task_queue"));
    assert!(created.code == 0 && !created.stderr.contains("replicated"), "{created:?}");
    let published = cluster.json(&format!("topics publish {JOBS} -m job"));
    assert!(mentions(&published["survives"], "a majority of the replicas"), "{published}");
    let owner = cluster.ids[cluster.owner(JOBS)];
    for target in 0..3 {
        cluster.ctl_target = target;
        until_topic_survives(&cluster, "or of one zone");
        for command in
            ["cluster status", "cluster storage status", &format!("topics describe {JOBS}")]
        {
            cluster.until(command, |cluster| {
                list(&replication(cluster, command)["logs"]).iter().any(|log| {
                    let is_listed = |at| {
                        let copy = copy_on(cluster, log, at);
                        copy["state"] == "in_sync" && copy["zone"] == ZONES[at]
                    };
                    log["owner"] == owner && log["lag_ms"].is_u64() && (0..3).all(is_listed)
                })
            });
        }
    }
    assert_eq!(cluster.json("cluster storage status")["mode"], "local");
    cluster.until("each broker reports the disk use of three replicas", |cluster| {
        let status = cluster.json("cluster replication");
        let is_complete = |host: &&Value| host["replicas"] == 3 && host["disk_bytes"] != 0;
        list(&status["hosts"]).iter().filter(is_complete).count() == 3
    });
    for path in ["/cluster", "/topics/default/jobs"] {
        let html = page(&cluster, path);
        assert!(html.contains("&lt;b&gt;&quot;north") && !html.contains(ZONES[2]), "{html}");
        assert!(html.contains("Log of broker 127."), "a broker is named by its host: {html}");
    }
    let html = page(&cluster, "/cluster");
    assert!(html.contains("Turn replication off") && !html.contains("replication on"), "{html}");
    let metrics = page(&cluster, "/metrics");
    assert!(metrics.contains(r#"zone="<b>\"north\"""#), "{metrics}");
}

#[test]
fn the_reports_follow_the_loss_and_the_return_of_a_follower() {
    let mut cluster = replicated_cluster();
    cluster.ok(&format!("topics create {JOBS} --intent task_queue"));
    cluster.ctl_target = cluster.owner(JOBS);
    let follower = (cluster.ctl_target + 1) % 3;
    cluster.nodes[follower].kill();
    cluster.until("the copy is unavailable, with a cause", |cluster| {
        let copy = copy_on(cluster, &describe(cluster)["replication"]["logs"][0], follower);
        copy["state"] == "unavailable" && copy["why"].is_string()
    });
    until_topic_survives(&cluster, "the loss of one disk, but stops accepting writes");
    assert!(page(&cluster, "/metrics").contains("danube_under_replicated 1"));
    assert!(page(&cluster, "/cluster").contains("Unavailable"));
    assert!(cluster.ok("cluster status").contains("the owner does not report"));

    cluster.nodes[follower].restart();
    until_topic_survives(&cluster, "any one broker");
    cluster.until("the metric is cleared", |cluster| {
        page(cluster, "/metrics").contains("danube_under_replicated 0")
    });
}

#[test]
fn one_command_replicates_a_topic_with_its_history() {
    let mut cluster = replicated_cluster();
    let flags = "--dispatch-strategy reliable --persistence wal";
    let created = cluster.ctl(&format!("topics create {JOBS} {flags}"));
    assert_eq!(created.stdout, format!("created topic {JOBS}\n"));
    assert!(created.stderr.contains("not replicated: its persistence is wal"), "{created:?}");
    let owner = cluster.owner(JOBS);
    cluster.avoid(owner);
    cluster.ok(&format!("topics publish {JOBS} -m history"));
    cluster.ok(&format!("topics configure {JOBS} --unset persistence"));
    cluster.nodes[owner].kill();
    cluster.until_declared_dead(owner);
    cluster.until_moves_finish();
    assert_eq!(cluster.payloads(JOBS), ["history"]);
    assert_eq!(describe(&cluster)["persistence"], "tier");
}

#[test]
fn replication_is_turned_off_by_force_and_on_again() {
    let mut cluster = replicated_cluster();
    cluster.ok(&format!("topics create {JOBS} --intent task_queue"));
    cluster.ctl_target = cluster.owner(JOBS);
    cluster.ok(&format!("topics publish {JOBS} -m job"));
    cluster.refused("cluster replication --disable", "are replicated");
    assert_eq!(cluster.json("cluster replication")["active"], true);

    assert_eq!(cluster.json("cluster replication --disable --force")["enabled"], false);
    let described = describe(&cluster);
    assert_eq!(described["persistence"], "wal");
    assert!(mentions(&described["replication"]["warning"], "turned off"), "{described}");

    assert_eq!(cluster.json("cluster replication --enable")["active"], true);
    until_replicated(&cluster);
    until_topic_survives(&cluster, "any one broker");
    assert_eq!(cluster.payloads(JOBS), ["job"]);
}

#[test]
fn configuring_storage_says_that_it_replaces_the_replicas() {
    let cluster = replicated_cluster();
    let root = cluster.home.path().join("shared");
    std::fs::create_dir(&root).expect("created");
    let output = cluster.ok(&format!("cluster storage shared-fs --root {}", root.display()));
    assert!(output.contains("the replicas are deleted, and topics cannot fail over"), "{output}");
    assert!(mentions(&cluster.json("cluster replication")["why_inactive"], "remote storage"));
}

#[test]
fn a_manifest_without_persistence_is_replicated_and_has_no_drift() {
    let cluster = replicated_cluster();
    let file = cluster.home.path().join("manifest.yml");
    let manifest = format!(
        "apiVersion: danube/v1\nmetadata: {{owner: shop}}\ntopics:\n\
         - {{name: {JOBS}, intent: task_queue}}\n\
         - {{name: /default/events, intent: event_stream}}\n"
    );
    std::fs::write(&file, manifest).expect("written");
    for verb in ["apply", "diff", "apply", "apply --dry-run"] {
        cluster.ok(&format!("{verb} -f {}", file.display()));
    }
    cluster.ok("drift");
    assert!(!cluster.ok("export").contains("persistence"));
    assert_eq!(describe(&cluster)["persistence"], "tier");
    assert_eq!(cluster.json("topics describe /default/events")["persistence"], "tier");
}

#[test]
fn a_standalone_broker_says_that_nothing_is_replicated() {
    const REASON: &str = "replicated: replication needs a cluster of at least three brokers";
    let node = Node::start();
    let ctl = |line: &str| {
        let line = format!("ctl {line} --endpoint {}", node.addresses().admin);
        danube(&line.split(' ').collect::<Vec<_>>())
    };
    let created = ctl(&format!("topics create {JOBS} --intent task_queue"));
    assert!(created.stderr.contains(REASON) && !created.stdout.contains(REASON), "{created:?}");
    assert!(!ctl("topics create /default/live --intent realtime").stderr.contains("replicated"));
    for command in ["cluster status", "cluster replication", &format!("topics describe {JOBS}")] {
        let run = ctl(command);
        assert!(run.stdout.contains(REASON), "{command}: {run:?}");
    }
    assert!(ctl("cluster replication --enable").stderr.contains("standalone mode"));
}
