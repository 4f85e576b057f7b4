//! Health checks and reflection through the listeners of a broker that requires tokens.

use crate::broker::Broker;
use crate::{BrokerOptions, SecurityOptions};
use danube_keys::TokenKey;
use futures::stream::iter;
use std::net::SocketAddr;
use std::path::Path;
use tonic::Code;
use tonic::transport::{Channel, Endpoint};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_reflection::pb::{v1, v1alpha};

const STREAM: &str = "danube.stream.v1.Stream";
const CONTROL: &str = "danube.control.v1.Control";

async fn start(dir: &Path) -> Broker {
    let tokens = Some(TokenKey::new(&vec![7; 32].into()).expect("long enough"));
    let security = SecurityOptions { tokens, ..SecurityOptions::default() };
    let admin_addr = Some("127.0.0.1:0".parse().expect("an address"));
    let options = BrokerOptions { security, admin_addr, ..BrokerOptions::local(dir) };
    Broker::start(options, |_| {}).await.expect("starts")
}

async fn connect(address: SocketAddr) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("a URL");
    endpoint.connect().await.expect("it listens")
}

#[tokio::test]
async fn health_needs_no_token_and_reports_shutdown() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path()).await;
    let at = broker.addresses();
    let mut watches = Vec::new();
    for (address, served, elsewhere) in [(at.broker, STREAM, CONTROL), (at.admin, CONTROL, STREAM)]
    {
        let mut health = HealthClient::new(connect(address).await);
        let request = |service: &str| HealthCheckRequest { service: service.to_owned() };
        for service in ["", served] {
            let response = health.check(request(service)).await.expect("known");
            assert_eq!(response.into_inner().status(), ServingStatus::Serving);
        }
        let unknown = health.check(request(elsewhere)).await.expect_err("not at this port");
        assert_eq!(unknown.code(), Code::NotFound);
        let mut watch = health.watch(request("")).await.expect("opens").into_inner();
        let first = watch.message().await.expect("no error").expect("a status");
        assert_eq!(first.status(), ServingStatus::Serving);
        watches.push(watch);
    }
    broker.stop().await.expect("stops");
    for mut watch in watches {
        let last = watch.message().await.expect("no error").expect("a status");
        assert_eq!(last.status(), ServingStatus::NotServing);
        assert_eq!(watch.message().await.expect("ends with OK"), None);
    }
}

/// Returns the services listed by one version of the gRPC reflection API, and asserts that it can
/// describe each of them.
macro_rules! listed {
    ($version:ident, $channel:expr) => {{
        use $version::server_reflection_request::MessageRequest as ReflectionRequest;
        use $version::server_reflection_response::MessageResponse as ReflectionResponse;
        let mut client = $version::server_reflection_client::ServerReflectionClient::new($channel);
        let mut send = async |message_request| {
            let request = $version::ServerReflectionRequest {
                message_request: Some(message_request),
                ..Default::default()
            };
            let responses = client.server_reflection_info(iter([request])).await.expect("opens");
            let response = responses.into_inner().message().await.expect("known");
            response.and_then(|response| response.message_response).expect("a response")
        };
        let ReflectionResponse::ListServicesResponse(list) =
            send(ReflectionRequest::ListServices(String::new())).await
        else {
            panic!("not a list");
        };
        let names: Vec<String> = list.service.into_iter().map(|service| service.name).collect();
        for name in &names {
            let file = send(ReflectionRequest::FileContainingSymbol(name.clone())).await;
            assert!(matches!(file, ReflectionResponse::FileDescriptorResponse(_)), "{name}");
        }
        names
    }};
}

#[tokio::test]
async fn reflection_describes_the_services_of_each_port() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path()).await;
    let at = broker.addresses();
    for (address, served, elsewhere) in [(at.broker, STREAM, CONTROL), (at.admin, CONTROL, STREAM)]
    {
        let channel = connect(address).await;
        let names = listed!(v1, channel.clone());
        assert_eq!(names, listed!(v1alpha, channel));
        let has = |name: &str| names.iter().any(|listed| listed == name);
        assert!(has(served) && has("grpc.health.v1.Health") && !has(elsewhere), "{names:?}");
    }
}
