//! Tests against brokers that require TLS and a token.

use crate::server::{Server, comes};
use danube_sdk::{Client, Error, FaultKind};
use std::sync::{Arc, Mutex};

/// Returns a replaceable token and a callback that reads its current value.
fn renewed(token: &str) -> (Arc<Mutex<String>>, impl Fn() -> Result<String, String> + use<>) {
    let place = Arc::new(Mutex::new(token.to_owned()));
    let read = Arc::clone(&place);
    (place, move || Ok(read.lock().expect("no panic").clone()))
}

#[tokio::test]
async fn a_session_that_ends_with_its_token_begins_again_with_the_next_one() {
    let mut server = Server::secured("first").await;
    let (place, read) = renewed("first");
    let client = server.builder().token_from(read).build().expect("a URL");
    let opening = tokio::spawn(async move { client.producer("/default/t").name("p").open().await });
    let mut stream = server.session().await;
    stream.open(0).await;
    let producer = comes("the producer", opening).await.expect("no panic").expect("opened");

    "second".clone_into(&mut server.topology.token.lock().expect("no panic"));
    "second".clone_into(&mut place.lock().expect("no panic"));
    stream.fail(tonic::Status::unavailable("the token has expired")).await;
    let mut stream = server.session().await;
    stream.open(0).await;
    let sending = tokio::spawn(async move { (producer.send("m", None).await, producer) });
    let batch = stream.batch().await;
    stream.ack(&batch, 5).await;
    let (sent, _producer) = comes("the answer", sending).await.expect("no panic");
    assert_eq!(sent.expect("stored").offset(), 5);
}

#[tokio::test]
async fn a_token_that_is_refused_is_final_and_says_why() {
    let server = Server::secured("good").await;
    let client = server.builder().token("bad").build().expect("a URL");
    let opened = comes("the refusal", client.producer("/default/t").open()).await;
    let Err(Error::Refused { kind: FaultKind::Unauthenticated, reason, .. }) = opened else {
        panic!("{opened:?}")
    };
    assert_eq!(reason, "the token is not valid here");
    let joined = comes("the refusal", client.consumer("/default/t", "s").subscribe()).await;
    let refused = joined.expect_err("a bad token");
    assert!(!refused.is_retryable() && refused.to_string().contains("not valid"), "{refused}");
}

#[tokio::test]
async fn a_broker_that_nobody_vouches_for_is_not_told_the_token() {
    let server = Server::secured("good").await;
    let connected = Client::builder(&server.url).token("good").connect().await;
    let refused = connected.expect_err("another authority");
    assert!(matches!(refused, Error::Untrusted { .. }), "{refused}");
    let opened = comes("the refusal", async {
        let client = Client::builder(&server.url).token("good").build()?;
        client.producer("/default/t").open().await
    });
    assert!(matches!(opened.await, Err(Error::Untrusted { .. })));
}
