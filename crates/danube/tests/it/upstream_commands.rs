//! The commands of the upstream Danube project since v0.17 fail with the name of ours.

use crate::harness::danube;

#[test]
fn the_error_names_our_command() {
    for (line, tip) in [
        ("topic create orders", "danube ctl topics create\n"),
        ("topic list", "danube ctl topics list\n"),
        ("topic dlq replay orders", "danube ctl topics replay-dlq\n"),
        ("ctl topic dlq replay orders", "danube ctl topics replay-dlq\n"),
        ("topic subscription list orders", "danube ctl topics subscriptions\n"),
        ("topic subscription create orders", "danube ctl topics create-subscription\n"),
        ("topic fly", "danube ctl topics --help\n"),
        ("apply -f manifest.yaml", "danube ctl apply\n"),
        ("namespace list", "danube ctl namespaces list\n"),
        ("schema list", "danube ctl schemas list-subjects\n"),
        ("cluster status", "danube ctl cluster status\n"),
        ("produce orders -m hello", "danube produce --topic TOPIC\n"),
        ("consume orders", "danube consume --topic TOPIC\n"),
        ("up cluster", "danube up --mode cluster\n"),
        ("strat", "'start'"),
    ] {
        let run = danube(&line.split(' ').collect::<Vec<_>>());
        assert!(run.code == 2 && run.stderr.contains(tip), "{line}: {run:?}");
    }
}
