//! Tests against brokers that require TLS and a token.

use crate::server::{MockBroker, wait_for};
use danube_sdk::{Client, Error, FaultKind};
use std::sync::{Arc, Mutex};

/// Returns a replaceable token and a callback that reads its current value.
fn rotating_token(
    token: &str,
) -> (Arc<Mutex<String>>, impl Fn() -> Result<String, String> + use<>) {
    let current_token = Arc::new(Mutex::new(token.to_owned()));
    let read = Arc::clone(&current_token);
    (current_token, move || Ok(read.lock().expect("no panic").clone()))
}

#[tokio::test]
async fn an_expired_stream_reconnects_with_the_new_token() {
    let mut server = MockBroker::secured("first").await;
    let (current_token, read) = rotating_token("first");
    let client = server.builder().token_from(read).build().expect("a URL");
    let opening = tokio::spawn(async move { client.producer("/default/t").name("p").open().await });
    let mut stream = server.stream().await;
    stream.open(0).await;
    let producer = wait_for("the producer", opening).await.expect("no panic").expect("opened");

    "second".clone_into(&mut server.topology.token.lock().expect("no panic"));
    "second".clone_into(&mut current_token.lock().expect("no panic"));
    stream.fail(tonic::Status::unavailable("the token has expired")).await;
    let mut stream = server.stream().await;
    stream.open(0).await;
    let sending = tokio::spawn(async move { (producer.send("m", None).await, producer) });
    let batch = stream.batch().await;
    stream.ack(&batch, 5).await;
    let (sent, _producer) = wait_for("the response", sending).await.expect("no panic");
    assert_eq!(sent.expect("stored").offset(), 5);
}

#[tokio::test]
async fn a_rejected_token_is_a_permanent_error_with_the_brokers_reason() {
    let server = MockBroker::secured("good").await;
    let client = server.builder().token("bad").build().expect("a URL");
    let opened = wait_for("the refusal", client.producer("/default/t").open()).await;
    let Err(Error::Refused { kind: FaultKind::Unauthenticated, reason, .. }) = opened else {
        panic!("{opened:?}")
    };
    assert_eq!(reason, "the token is not valid here");
    let joined = wait_for("the refusal", client.consumer("/default/t", "s").subscribe()).await;
    let refused = joined.expect_err("a bad token");
    assert!(!refused.is_retryable() && refused.to_string().contains("not valid"), "{refused}");
}

#[tokio::test]
async fn the_token_is_not_sent_to_an_untrusted_broker() {
    let server = MockBroker::secured("good").await;
    let connected = Client::builder(&server.url).token("good").connect().await;
    let refused = connected.expect_err("the certificate is not trusted");
    assert!(matches!(refused, Error::Untrusted { .. }), "{refused}");
    let opened = wait_for("the refusal", async {
        let client = Client::builder(&server.url).token("good").build()?;
        client.producer("/default/t").open().await
    });
    assert!(matches!(opened.await, Err(Error::Untrusted { .. })));
}
