//! Tests the behaviour that generic gRPC tools rely on: plaintext health checks on a TLS port, and
//! the status code for an oversized request.

use crate::harness::{Node, address};
use crate::wire::within;
use danube_wire::connect::Connector;
use danube_wire::limit::REQUEST_LEN_MAX;
use danube_wire::unary::Client;
use tonic::{Code, Request};

/// The `SERVING` status of a `grpc.health.v1.HealthCheckResponse`. The response is decoded as a
/// `u32`, because it has the same wire encoding as a protobuf `UInt32Value`.
const SERVING: u32 = 1;

async fn client(node: &Node) -> Client {
    let url = format!("http://{}", address(&node.addresses().broker));
    Client::new(Connector::default().connect(&url).await.expect("it listens"))
}

#[tokio::test]
async fn a_tls_port_serves_only_health_checks_in_plaintext() {
    let node = Node::start_with(&["--auth-mode", "auto-tls"]);
    let mut client = client(&node).await;
    let health = client.call::<(), u32>("/grpc.health.v1.Health/Check", Request::new(()));
    assert_eq!(within("the health check", health).await.expect("answered").into_inner(), SERVING);
    let path = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo";
    let refused =
        within(path, client.call::<(), ()>(path, Request::new(()))).await.expect_err("needs TLS");
    assert_eq!(refused.code(), Code::Unauthenticated);
}

/// An oversized request must not get `RESOURCE_EXHAUSTED`, because clients retry that status, some
/// of them forever.
#[tokio::test]
async fn an_oversized_request_gets_a_non_retryable_status_that_names_the_limit() {
    let node = Node::start();
    for (path, limit) in [
        ("/danube.ProducerService/SendMessage", REQUEST_LEN_MAX),
        ("/danube.stream.v1.Stream/Session", REQUEST_LEN_MAX),
        ("/danube.ConsumerService/Ack", 4 << 20),
        ("/grpc.health.v1.Health/Check", 4 << 10),
    ] {
        let mut client = client(&node).await;
        let request = Request::new(vec![0_u8; limit]);
        let refused = within(path, client.call::<_, ()>(path, request)).await.expect_err(path);
        assert_eq!(refused.code(), Code::OutOfRange, "{path}: {refused}");
        assert!(refused.message().contains(&limit.to_string()), "{path}: {refused}");
    }
}
