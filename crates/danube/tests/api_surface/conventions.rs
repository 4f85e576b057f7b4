//! What general gRPC tools meet: health checks on a TLS port, and the status of a request that is too large.

use crate::harness::{Node, address};
use crate::within;
use danube_wire::connect::Connector;
use danube_wire::limit::REQUEST_LEN_MAX;
use danube_wire::unary::Client;
use tonic::{Code, Request};

/// `SERVING` in a `grpc.health.v1.HealthCheckResponse`, which is encoded as a wrapped number is.
const SERVING: u32 = 1;

async fn client(node: &Node) -> Client {
    let url = format!("http://{}", address(&node.addresses().broker));
    Client::new(Connector::default().connect(&url).await.expect("it listens"))
}

#[tokio::test]
async fn a_tls_port_answers_nothing_but_health_checks_without_tls() {
    let node = Node::start_with(&["--auth-mode", "auto-tls"]);
    let mut client = client(&node).await;
    let health = client.call::<(), u32>("/grpc.health.v1.Health/Check", Request::new(()));
    assert_eq!(within(health).await.expect("answered").into_inner(), SERVING);
    let path = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo";
    let refused =
        within(client.call::<(), ()>(path, Request::new(()))).await.expect_err("needs TLS");
    assert_eq!(refused.code(), Code::Unauthenticated);
}

/// Released clients retry `RESOURCE_EXHAUSTED`, some of them without end.
#[tokio::test]
async fn a_request_that_is_too_large_gets_a_final_status_that_names_the_limit() {
    let node = Node::start();
    for (path, limit) in [
        ("/danube.ProducerService/SendMessage", REQUEST_LEN_MAX),
        ("/danube.stream.v1.Stream/Session", REQUEST_LEN_MAX),
        ("/danube.stream.v1.Stream/Publish", REQUEST_LEN_MAX),
        ("/danube.stream.v1.Stream/Consume", REQUEST_LEN_MAX),
        ("/danube.ConsumerService/Ack", 4 << 20),
        ("/grpc.health.v1.Health/Check", 4 << 10),
    ] {
        let (mut client, request) = (client(&node).await, Request::new(vec![0_u8; limit]));
        let refused = within(client.call::<_, ()>(path, request)).await.expect_err(path);
        assert_eq!(refused.code(), Code::OutOfRange, "{path}: {refused}");
        assert!(refused.message().contains(&limit.to_string()), "{path}: {refused}");
    }
}
