//! Tests object store access on a machine without CA certificates.

use crate::harness::{Run, danube_with};
use axum::http::StatusCode;

/// Runs `tier doctor` against an S3 endpoint with an empty trust store.
fn doctor(endpoint: &str) -> Run {
    let empty = tempfile::tempdir().expect("a directory");
    let line = format!(
        "tier doctor s3://bucket/danube --store-option endpoint={endpoint} --store-option \
         region=test --store-option access_key=test --store-option secret_key=test"
    );
    let environment =
        [("SSL_CERT_FILE", "/dev/null"), ("SSL_CERT_DIR", empty.path().to_str().expect("text"))];
    danube_with(&line.split(' ').collect::<Vec<_>>(), &environment)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plain_http_needs_no_ca_certificates_and_https_reports_them_missing() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let at = listener.local_addr().expect("bound");
    let store = axum::Router::new().fallback(async || (StatusCode::FORBIDDEN, "the store's reply"));
    tokio::spawn(axum::serve(listener, store).into_future());

    let plain = tokio::task::block_in_place(|| doctor(&format!("http://{at}")));
    assert!(format!("{plain:?}").contains("the store's reply"), "{plain:?}");

    let secure = tokio::task::block_in_place(|| doctor(&format!("https://{at}")));
    assert_ne!(secure.code, 0);
    assert!(secure.stderr.contains("No CA certificates"), "{secure:?}");
}
