//! Tests that a webhook of an earlier release is preserved: its URL, secret, cursor and attempts.
#![cfg(target_os = "linux")]

use crate::archive::{Archive, TIMEOUT, reserve, succeeds};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ring::hmac;
use std::collections::HashMap;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

/// The network of the endpoint that the archive has stored.
const NET: &str = "127.251.43";
const SECRET: &[u8] = b"a secret only for this test";

struct Request {
    headers: HashMap<String, String>,
    body: String,
}

/// Accepts the next request, and checks its URL and signature.
async fn accept(endpoint: &TcpListener) -> Request {
    let accepted = tokio::time::timeout(TIMEOUT, endpoint.accept()).await;
    let mut stream = BufReader::new(accepted.expect("the broker calls").expect("accepted").0);
    let mut head = String::new();
    while stream.read_line(&mut head).await.expect("text") > "\r\n".len() {}
    assert!(head.starts_with("POST /jobs?tenant=shop "), "{head}");
    let headers = head.lines().filter_map(|line| line.split_once(": "));
    let headers: HashMap<String, String> =
        headers.map(|(name, value)| (name.to_lowercase(), value.to_owned())).collect();
    let mut body = vec![0; headers["content-length"].parse().expect("a number")];
    stream.read_exact(&mut body).await.expect("a body");
    let body = String::from_utf8(body).expect("text");
    let response = b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n";
    stream.write_all(response).await.expect("written");

    let signed = format!("{}.{}.{body}", headers["webhook-id"], headers["webhook-timestamp"]);
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, SECRET), signed.as_bytes());
    assert_eq!(headers["webhook-signature"], format!("v1,{}", BASE64_STANDARD.encode(signature)));
    Request { headers, body }
}

#[tokio::test]
async fn the_data_of_829d86ec_opens() {
    opens(&Archive::unpack("829d86ec", "webhooks"), "/default/jobs@1").await;
}

#[tokio::test]
async fn the_data_of_e7afb8c6_opens() {
    opens_with_recorded_id("e7afb8c6").await;
}

#[tokio::test]
async fn the_data_of_e5eacec0_opens() {
    opens_with_recorded_id("e5eacec0").await;
}

#[tokio::test]
async fn the_data_of_aa9f8e8f_opens() {
    opens_with_recorded_id("aa9f8e8f").await;
}

async fn opens_with_recorded_id(commit: &str) {
    let archive = Archive::unpack(commit, "webhooks");
    let id = std::fs::read_to_string(archive.path("webhook-id")).expect("the archive has the file");
    opens(&archive, &id).await;
}

/// `refused_id` is the `webhook-id` with which the release has sent the message that is retried.
async fn opens(archive: &Archive, refused_id: &str) {
    let _reserved = reserve(NET);
    // The broker calls this address, so the test must have it first.
    let endpoint = TcpListener::bind(format!("{NET}.1:21900")).await.expect("the port is free");
    let node = archive.start("data", &[]);

    let retried = accept(&endpoint).await;
    assert_eq!(retried.body, "refused");
    assert_eq!(retried.headers["webhook-id"], refused_id);
    assert_eq!(retried.headers["danube-attempt"], "2");
    assert_eq!(retried.headers["danube-key"], "order-7");
    assert_eq!(retried.headers["danube-attr-colour"], "red");
    archive.assert_unchanged(&node, &[]);
    succeeds(&node, "topics publish /default/jobs -m new");
    assert_eq!(accept(&endpoint).await.body, "new");
}
