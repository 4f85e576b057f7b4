//! Tests the integration with service managers and container runtimes: `sd_notify` messages and
//! the `danube health` probe.

use crate::harness::{ENV, Node, danube};
use std::os::unix::net::UnixDatagram;

#[test]
fn the_service_manager_is_notified_of_readiness_and_shutdown() {
    let folder = tempfile::tempdir().expect("a folder");
    let socket = folder.path().join("notify");
    let manager = UnixDatagram::bind(&socket).expect("bound");
    let socket = format!("NOTIFY_SOCKET={}", socket.display());
    let mut node = Node::start_under(&[ENV, &socket], &[]);
    let receive = || {
        let mut buffer = [0; 32];
        let len = manager.recv(&mut buffer).expect("received");
        String::from_utf8_lossy(&buffer[..len]).into_owned()
    };
    assert_eq!(receive(), "READY=1");
    assert!(node.terminate().success(), "{}", node.stderr());
    assert_eq!(receive(), "STOPPING=1");
}

#[test]
fn the_health_probe_reports_whether_the_broker_is_ready() {
    let mut node = Node::start();
    let at = node.addresses().clone();
    let bare = |url: &str| url.replace("http://", "");
    let probe = |address: &str| danube(&["health", "--http-addr", address]);
    let ready = probe(&bare(&at.http));
    assert_eq!((ready.code, ready.stdout.as_str()), (0, "ready\n"), "{}", ready.stderr);
    let wrong = probe(&bare(&at.admin));
    assert_eq!(wrong.code, 1, "{}", wrong.stderr);
    assert!(wrong.stderr.contains("is not a Danube broker"), "{}", wrong.stderr);
    node.terminate();
    let gone = probe(&bare(&at.http));
    assert_eq!(gone.code, 3, "{}", gone.stderr);
}
