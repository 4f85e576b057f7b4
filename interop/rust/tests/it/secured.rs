//! A broker with auto-TLS and token authentication, and a client configured as upstream documents.

use crate::broker::Broker;
use crate::clients::*;
use danube_client::{DanubeClient, SubType};

const TOPIC: &str = "/default/secured";

async fn client(broker: &Broker, token: Option<&str>) -> DanubeClient {
    let builder = DanubeClient::builder().service_url(broker.url());
    let builder = builder.with_tls(broker.file("tls/ca.pem")).expect("a certificate");
    let builder = match token {
        Some(token) => builder.with_token(token),
        None => builder,
    };
    builder.build().await.expect("a well-formed address")
}

#[tokio::test]
async fn publishing_and_receiving_over_tls_require_a_valid_token() {
    let broker = Broker::start_with(&["--auth-mode", "auto-tls"]).await;
    let token = std::fs::read_to_string(broker.file("tls/bootstrap_admin.token"));
    let token = token.expect("made at the first start");
    let admin = client(&broker, Some(token.trim())).await;
    let producer = reliable_producer(&admin, TOPIC, "p").await;
    let mut inbox = ConsumerSpec::new(TOPIC, "s", SubType::Shared, "c").open(&admin).await;
    send_all(&producer, ["one", "two"]).await;
    assert_eq!(texts(&inbox.take_many(2).await), ["one", "two"]);

    for (token, reason) in [(None, "requires a token"), (Some("x.y.z"), "malformed")] {
        let unauthenticated = client(&broker, token).await;
        let mut producer = unauthenticated
            .new_producer()
            .with_topic(TOPIC)
            .with_name("q")
            .build()
            .expect("valid options");
        let rejection =
            within("a response", producer.create()).await.expect_err("authentication fails");
        assert!(format!("{rejection:?}").contains(reason), "{rejection:?}");
    }
}
