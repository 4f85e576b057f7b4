//! Setting a subscription's order and filter, with commands and with manifests.

use crate::harness::{Node, Run, danube, danube_ok};
use crate::puller::{ACK, Puller, ctl};
use crate::wire::Wire;
use serde_json::{Value, json};

const ORDERS: &str = "/default/orders";

/// Runs `danube ctl` with the words of `line`, whether or not it succeeds.
pub(crate) fn run(node: &Node, line: &str) -> Run {
    let endpoint = ["ctl", "--endpoint", node.addresses().admin.as_str()];
    danube(&endpoint.into_iter().chain(line.split(' ')).collect::<Vec<_>>())
}

#[track_caller]
pub(crate) fn refused(node: &Node, line: &str, reason: &str) {
    let run = run(node, line);
    assert!(run.code != 0 && run.stderr.contains(reason), "{line}: {run:?}");
}

/// Returns the description of the subscription `name` on the last partition of `topic`.
pub(crate) fn described(node: &Node, topic: &str, name: &str) -> Value {
    let text = ctl(node, &format!("topics describe {topic} -o json"));
    let topic: Value = serde_json::from_str(&text).expect("JSON");
    let all = topic["subscriptions"].as_array().expect("a list");
    all.iter().rfind(|found| found["name"] == name).expect("the subscription exists").clone()
}

fn settings(node: &Node, name: &str) -> Value {
    let found = described(node, ORDERS, name);
    json!([found["type"], found["ordered"], found["filter"]])
}

#[test]
fn a_command_changes_only_the_settings_that_it_names() {
    let mut node = Node::start();
    ctl(&node, "topics create orders --intent event_stream --partitions 2");
    let create = "topics create-subscription orders -s a";
    ctl(&node, &format!("{create} --type failover --ordered --filter type=paid,refunded"));
    let all = json!(["failover", true, ["type=paid,refunded"]]);
    refused(&node, create, "exists");
    refused(&node, &format!("{create} --filter type"), "has no `=`");
    refused(&node, "topics create-subscription orders-part-0 -s a --ordered", "all partitions");
    ctl(&node, &format!("{create} --if-not-exists --no-ordered"));
    ctl(&node, &format!("{create} --ordered"));
    ctl(&node, "topics configure orders --partitions 3");
    node.kill();
    node.restart();
    assert_eq!(settings(&node, "a"), all);
    assert!(ctl(&node, "topics explain orders").contains("type=paid,refunded"));

    ctl(&node, &format!("{create} --filter region=eu --filter type=paid"));
    assert_eq!(settings(&node, "a"), json!(["failover", true, ["region=eu", "type=paid"]]));
    ctl(&node, &format!("{create} --no-filter"));
    assert_eq!(settings(&node, "a"), json!(["failover", true, null]));
    ctl(&node, &format!("{create} --no-ordered --type shared"));
    assert_eq!(settings(&node, "a"), json!(["shared", null, null]));
}

#[test]
fn a_topic_that_stores_nothing_has_neither() {
    let node = Node::start();
    refused(&node, "topics create ticks --intent realtime --ordered", "stores no messages");
    ctl(&node, "topics create ticks --intent realtime");
    refused(&node, "topics configure ticks --ordered", "stores no messages");
    refused(&node, "topics create-subscription ticks -s a --filter a=b", "NonReliable");
}

#[test]
fn an_audit_log_keeps_order_unless_a_subscription_is_exempted_by_name() {
    let node = Node::start();
    let created = run(&node, "topics create orders --intent audit_log");
    assert!(created.code == 0 && !created.stderr.contains("--ordered"), "{}", created.stderr);
    let is_ordered = || ctl(&node, "topics describe orders").contains("shared,ordered");
    ctl(&node, "topics create-subscription orders -s a");
    assert!(is_ordered());
    ctl(&node, "topics create-subscription orders -s a --no-ordered");
    assert!(!is_ordered() && ctl(&node, "export").contains("ordered: false"));
    ctl(&node, "topics create-subscription orders -s a --ordered");
    assert!(is_ordered());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_reaches_a_loaded_topic() {
    let node = Node::start();
    ctl(&node, "topics create orders --intent event_stream");
    ctl(&node, "topics create-subscription orders -s workers");
    let puller = Puller::connect(&node).await;
    let publish = |kinds: &[&str]| {
        for kind in kinds {
            ctl(&node, &format!("topics publish orders -m {kind} --attribute type={kind}"));
        }
    };
    for (on, off) in [
        (
            "create-subscription orders -s workers --ordered",
            "create-subscription orders -s workers --no-ordered",
        ),
        ("configure orders --ordered", "configure orders --unset ordered"),
    ] {
        ctl(&node, &format!("topics {on}"));
        publish(&["a", "b", "c"]);
        let mut leased = puller.take(ORDERS, 1).await;
        assert_eq!(puller.pull(ORDERS, 5, 0).await, [], "{on}");
        ctl(&node, &format!("topics {off}"));
        leased.extend(puller.take(ORDERS, 2).await);
        assert_eq!(puller.settle(&leased, ACK).await.unwrap(), [false; 3]);
    }
    ctl(&node, "topics create-subscription orders -s workers --filter type=paid");
    publish(&["placed", "paid"]);
    assert_eq!(puller.take(ORDERS, 1).await[0].id.as_ref().unwrap().offset, 7);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connected_consumer_prevents_only_a_change_of_type() {
    let node = Node::start();
    ctl(&node, "topics create orders --intent event_stream");
    let mut wire = Wire::connect(&node.addresses().broker).await;
    let exclusive = wire.subscribe(ORDERS, "a", "only").await.unwrap();
    let _stream = wire.receive(exclusive).await.unwrap();
    let change = "topics create-subscription orders -s a --ordered";
    refused(&node, &format!("{change} --type shared"), "has consumers");
    assert_eq!(settings(&node, "a"), json!(["exclusive", null, null]));
    ctl(&node, &format!("{change} --type exclusive --filter a=b"));
    assert_eq!(settings(&node, "a"), json!(["exclusive", true, ["a=b"]]));
}

#[test]
fn a_manifest_declares_exports_and_watches_both() {
    let node = Node::start();
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("manifest.yaml");
    let with_manifest = |verb: &str, text: &str| {
        std::fs::write(&file, text).expect("written");
        run(&node, &format!("{verb} -f {}", file.display()))
    };
    let manifest = "
templates: [{pattern: /default/ledgers/*, intent: audit_log, ordered: true}]
topics:
  - {name: ledger, intent: audit_log, ordered: true}
  - name: orders
    intent: event_stream
    ordered: false
    subscriptions:
      - {name: a, ordered: true, filter: {type: [paid, refunded], version: 2}}
      - {name: b, ordered: false, filter: {}}
";
    assert_eq!(with_manifest("apply", manifest).code, 0);
    assert_eq!(settings(&node, "a"), json!(["shared", true, ["type=paid,refunded", "version=2"]]));
    let exported = ctl(&node, "export");
    assert_eq!(exported.matches("ordered: true").count(), 3, "{exported}");
    for text in [manifest, &exported] {
        assert_eq!(with_manifest("diff", text).code, 0, "{text}");
    }
    let broker = &node.addresses().broker;
    danube_ok(&["produce", "--endpoint", broker, "--topic", "/default/ledgers/eu", "-m", "entry"]);
    assert!(ctl(&node, "topics describe /default/ledgers/eu").contains("Ordered: all"));
    ctl(&node, "drift");

    ctl(&node, "topics create-subscription orders -s b --ordered --filter region=eu");
    let drift = run(&node, "drift").stdout;
    assert!(drift.contains("ordered") && drift.contains("filter"), "{drift}");
    let plain = manifest
        .replace("ordered: true, filter: {type: [paid, refunded], version: 2}", "type: shared");
    assert_eq!(with_manifest("apply", &plain).code, 0);
    for name in ["a", "b"] {
        assert_eq!(settings(&node, name), json!(["shared", null, null]));
    }
    for (on, off, field) in
        [("--filter type=paid", "--no-filter", "filter"), ("--ordered", "--no-ordered", "ordered")]
    {
        ctl(&node, &format!("topics create-subscription orders -s a {on}"));
        let drift = run(&node, "drift");
        assert!(drift.code == 1 && drift.stdout.contains(field), "undeclared: {drift:?}");
        ctl(&node, &format!("topics create-subscription orders -s a {off}"));
        ctl(&node, "drift");
    }

    for bad in ["type=paid", "{type: []}", "{type: {a: b}}", "{type: [[a]]}", "{type: 'a,'}"] {
        let run =
            with_manifest("apply", &manifest.replace("filter: {}", &format!("filter: {bad}")));
        assert!(run.code != 0 && run.stderr.contains("filter"), "{bad}: {run:?}");
    }
    assert_ne!(
        with_manifest("apply", "topics: [{name: t, intent: realtime, ordered: true}]\n").code,
        0
    );
}

#[test]
fn a_restored_topic_has_its_order_and_filters() {
    let node = Node::start();
    let backups = tempfile::tempdir().expect("a directory");
    let url = format!("file://{}", backups.path().display());
    ctl(&node, "topics create old --intent audit_log --ordered --partitions 2");
    ctl(&node, "topics create-subscription old -s a --filter type=paid");
    ctl(&node, &format!("cluster backup --to {url}"));
    ctl(&node, &format!("topics restore old --from {url} --as orders"));
    assert_eq!(settings(&node, "a"), json!(["shared", true, ["type=paid"]]));
}

#[test]
fn the_order_of_a_topic_covers_all_its_partitions() {
    let node = Node::start();
    ctl(&node, "topics create orders --intent event_stream --partitions 2 --ordered");
    refused(&node, "topics configure orders-part-1 --unset ordered", "all partitions");
    refused(&node, "topics configure orders-part-1 --ordered", "all partitions");
    refused(&node, "topics configure orders --ordered --unset ordered", "either set");
    assert!(ctl(&node, "topics describe orders-part-1").contains("Ordered: all"));
}

#[test]
fn an_offset_needs_the_name_of_its_partition() {
    let node = Node::start();
    ctl(&node, "topics create orders --intent event_stream --partitions 2");
    ctl(&node, "topics create-subscription orders -s a");
    for (command, is_refused) in [
        ("seek orders -s a --yes --to offset:0", true),
        ("seek orders -s a --yes --to earliest", false),
        ("seek orders-part-1 -s a --yes --to offset:0", false),
        ("purge orders --yes --up-to offset:0", true),
        ("purge orders-part-1 --yes --up-to offset:0", false),
        ("create-subscription orders -s b --start offset:0", true),
        ("peek orders --from offset:0", true),
        ("peek orders-part-1 --from offset:0", false),
    ] {
        let run = run(&node, &format!("topics {command}"));
        let explains = run.stderr.contains("each with its own offsets");
        assert_eq!((run.code != 0, explains), (is_refused, is_refused), "{run:?}");
    }
    let broker = &node.addresses().broker;
    for source in ["orders", "orders --subscription c", "* --subscription c"] {
        let line = format!("consume -s {broker} --from offset:1 --timeout 1 -t /default/{source}");
        let run = crate::harness::danube(&line.split_whitespace().collect::<Vec<_>>());
        assert!(run.code != 0 && run.stderr.contains("each with its own offsets"), "{run:?}");
    }
}
