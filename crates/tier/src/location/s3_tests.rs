//! Tests of the requests that the S3 client sends.

use super::mock::{MockServer, response};
use super::*;
use crate::objects::{create, download};
use crate::remote_checkpoint::delete_all;
use danube_core::upload::CreateOutcome;
use object_store::ObjectStoreExt;
use object_store::aws::AmazonS3ConfigKey as Key;

fn accepting_server() -> MockServer {
    MockServer::start(|_| response(200, "", 0, ""))
}

/// Writes one object through a client that has `environment` in place of the process's.
async fn put_with(location: &StorageLocation, environment: AmazonS3Builder) {
    install_crypto_provider();
    let builder = location.s3_builder(environment, "bucket").unwrap();
    // The endpoints are plain HTTP, and the machine may have no trust store.
    let mut connector = Connector::new(Retries::Few);
    connector.has_system_certificates = false;
    let store = builder.with_http_connector(connector).build().unwrap();
    store.put(&"a".into(), "x".into()).await.unwrap();
}

#[tokio::test]
async fn options_take_precedence_over_the_environment() {
    let given = accepting_server();
    let other = accepting_server();
    let environment = AmazonS3Builder::new()
        .with_config(Key::S3Endpoint, &other.endpoint)
        .with_access_key_id("other")
        .with_secret_access_key("other")
        .with_token("other");
    put_with(&given.location(), environment).await;
    let head = &given.requests.lock()[0].head;
    assert!(head.contains("credential=given/") && !head.contains("other"), "{head}");
    assert!(other.requests.lock().is_empty());
}

#[tokio::test]
async fn plain_endpoint_from_the_environment_is_used_if_it_is_allowed_there() {
    let server = accepting_server();
    let mut location = server.location();
    location.options.remove("endpoint");
    location.options.insert("virtual_host_style".to_owned(), "true".to_owned());
    let environment = AmazonS3Builder::new().with_endpoint(&server.endpoint).with_allow_http(true);
    put_with(&location, environment).await;
    assert!(server.requests.lock()[0].head.starts_with("put /bucket/a "));
}

#[tokio::test]
async fn large_upload_arrives_whole_with_its_condition() {
    let server = accepting_server();
    let content = (0..=250).collect::<Vec<u8>>().repeat(5000);
    let outcome = create(&server.store(), &"a".into(), content.clone().into()).await;
    assert_eq!(outcome, CreateOutcome::Created);
    let request = &server.requests.lock()[0];
    assert!(request.head.contains("if-none-match: *") && request.body == content);
}

#[tokio::test]
async fn download_resumes_for_as_long_as_responses_deliver_data() {
    const CONTENT: &str = "abcdefghijklmnopqrstuvwxyz";
    // Each response breaks off after one byte.
    let server = MockServer::start(|request| {
        let range = request.head.lines().find_map(|line| line.strip_prefix("range: bytes="));
        let Some((begin, _)) = range.and_then(|range| range.split_once('-')) else {
            return response(200, "", CONTENT.len(), "");
        };
        let begin: usize = begin.parse().unwrap();
        let range = format!("content-range: bytes {begin}-25/26\r\n");
        response(206, &range, CONTENT.len() - begin, &CONTENT[begin..=begin])
    });
    let dir = tempfile::tempdir().unwrap();
    let copy = dir.path().join("copy");
    assert_eq!(download(&server.store(), &"a".into(), &copy).await.unwrap(), 26);
    assert_eq!(std::fs::read_to_string(copy).unwrap(), CONTENT);
}

#[tokio::test]
async fn objects_are_deleted_a_thousand_to_a_request() {
    let server = MockServer::start(|_| {
        let body = "<DeleteResult><Deleted><Key>0</Key></Deleted></DeleteResult>";
        response(200, "", body.len(), body)
    });
    let paths = (0..3600).map(|number| Path::from(number.to_string()));
    assert_eq!(delete_all(&server.store(), paths).await.unwrap(), 3600);
    assert_eq!(server.requests.lock().len(), 4);
}

#[tokio::test]
async fn a_request_that_the_store_does_not_implement_is_not_retried() {
    let answer = "<Error><Code>NotImplemented</Code></Error>";
    let server = MockServer::start(move |request| {
        if request.head.contains("if-none-match") {
            response(501, "", answer.len(), answer)
        } else {
            response(404, "", 0, "")
        }
    });
    let store = server.location().open_with(Retries::Long).unwrap();
    let fault = crate::probe_for_backups(&store).await.fault().unwrap();
    assert!(fault.contains("501") && fault.contains(answer), "{fault}");
    let requests = server.requests.lock();
    let writes = requests.iter().filter(|request| request.head.starts_with("put "));
    assert_eq!(writes.count(), 3, "only the probe's own attempts");
}
