//! Tests that a request to the wrong listener gets an error that names the right port, and that
//! flags for unsupported features are explained.

use crate::harness::{Node, danube, get};

/// Returns the port of a URL.
fn port(url: &str) -> String {
    url.rsplit(':').next().expect("a port").to_owned()
}

#[test]
fn one_port_serves_clients_and_admin_and_errors_name_the_right_port() {
    let node = Node::start();
    let at = node.addresses();
    assert_eq!(at.broker, at.admin);
    let misdirected = get(&format!("{}/metrics", at.broker));
    assert!(misdirected.starts_with("HTTP/1.1 404"), "{misdirected}");
    assert!(
        misdirected.contains(&format!("/metrics are at port {}", port(&at.http))),
        "{misdirected}"
    );
    let ctl = danube(&["ctl", "--endpoint", &at.http, "topics", "list"]);
    let hint = format!("is served at port {}, not at port", port(&at.broker));
    assert!(ctl.code == 1 && ctl.stderr.contains(&hint), "{ctl:?}");
    let produce = danube(&["produce", "-s", &at.http, "-t", "/default/t", "-m", "x"]);
    assert!(produce.code == 1 && produce.stderr.contains(&hint), "{produce:?}");
}

#[test]
fn the_admin_api_can_have_a_separate_port() {
    let node = Node::start_with(&["--admin-addr", "127.0.0.1:0"]);
    let at = node.addresses();
    assert_ne!(at.broker, at.admin);
    for (command, to) in [
        (vec!["ctl", "--endpoint", &at.broker, "topics", "create", "/default/t"], &at.admin),
        (vec!["produce", "-s", &at.admin, "-t", "/default/t", "-m", "x"], &at.broker),
    ] {
        let misdirected = danube(&command);
        let hint = format!("is served at port {}, not at port", port(to));
        assert!(misdirected.code == 1 && misdirected.stderr.contains(&hint), "{misdirected:?}");
    }
    let topics = danube(&["ctl", "--endpoint", &at.admin, "topics", "list", "--output", "json"]);
    assert!(topics.code == 0 && !topics.stdout.contains("/default/t\""), "{topics:?}");
}

#[test]
fn incomplete_modes_and_roles_are_rejected_with_a_reason() {
    // The default values of these flags are accepted.
    drop(Node::start_with(&["--auth-mode", "none", "--node-role", "all", "--mode", "standalone"]));
    for (flag, reason) in [
        ("--node-role=lakehouse", "DANUBE_LAKEHOUSE_CONFIG"),
        ("--edge-name=e", "needs --cloud-endpoint"),
        ("--mode=edge", "needs --edge-name"),
    ] {
        let run = danube(&["up", flag]);
        assert!(run.code == 2 && run.stderr.contains(reason), "{run:?}");
    }
}
