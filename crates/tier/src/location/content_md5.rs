//! Adds `Content-MD5` to uploads once an S3 bucket has shown that it requires a checksum, as one
//! with Object Lock retention does.
//!
//! `object_store` can only send `x-amz-checksum-*`, which several compatible stores reject, and
//! which must be chosen before a multipart upload begins. S3 requires `Content-MD5` to be signed,
//! so the request is signed again here.

use crate::objects::LARGE_UPLOAD_BYTES;
use async_trait::async_trait;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use futures::TryStreamExt;
use md5::{Digest, Md5};
use object_store::aws::{
    AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, AwsAuthorizer, AwsCredential,
};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService,
};
use object_store::{ClientOptions, CredentialProvider, HeaderValue};
use reqwest::header::AUTHORIZATION;
use reqwest::{Method, StatusCode};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock, Weak};

/// The region for which `object_store` signs if none is given.
const DEFAULT_REGION: &str = "us-east-1";

/// Builds an S3 client that sends its requests through `connector`.
pub(super) fn build(
    builder: AmazonS3Builder,
    connector: impl HttpConnector,
) -> object_store::Result<AmazonS3> {
    let region = builder.get_config_value(&AmazonS3ConfigKey::Region);
    let signer = Arc::new(Signer {
        region: region.unwrap_or_else(|| DEFAULT_REGION.to_owned()),
        credentials: OnceLock::new(),
    });
    let connector = ChecksumConnector { inner: connector, signer: Arc::clone(&signer) };
    let store = builder.with_http_connector(connector).build()?;
    signer.credentials.get_or_init(|| Arc::downgrade(store.credentials()));
    Ok(store)
}

#[derive(Debug)]
struct Signer {
    region: String,
    /// A weak reference avoids a cycle: the credential provider can own an HTTP client that holds
    /// this signer.
    credentials: OnceLock<Weak<dyn CredentialProvider<Credential = AwsCredential>>>,
}

impl Signer {
    async fn sign_again(&self, request: &mut HttpRequest) -> object_store::Result<()> {
        let is_signed = request.headers().contains_key(AUTHORIZATION);
        let provider = self.credentials.get().and_then(Weak::upgrade);
        let Some(provider) = provider.filter(|_| is_signed) else { return Ok(()) };
        let credential = provider.get_credential().await?;
        let digest = payload_digest(request);
        AwsAuthorizer::new(&credential, "s3", &self.region)
            .with_sign_payload(digest.is_some())
            .try_authorize(request, digest.as_deref())
    }
}

/// Returns the SHA-256 with which the request was signed, unless its payload is unsigned.
fn payload_digest(request: &HttpRequest) -> Option<Vec<u8>> {
    let hex = request.headers().get("x-amz-content-sha256")?.to_str().ok()?;
    let byte_at = |at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok();
    (0..hex.len()).step_by(2).map(byte_at).collect()
}

#[derive(Debug)]
struct ChecksumConnector<C> {
    inner: C,
    signer: Arc<Signer>,
}

impl<C: HttpConnector> HttpConnector for ChecksumConnector<C> {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(ChecksumService {
            inner: self.inner.connect(options)?,
            signer: Arc::clone(&self.signer),
            needs_checksum: AtomicBool::new(false),
            has_uploaded_without: AtomicBool::new(false),
        }))
    }
}

#[derive(Debug)]
struct ChecksumService {
    inner: HttpClient,
    signer: Arc<Signer>,
    needs_checksum: AtomicBool,
    has_uploaded_without: AtomicBool,
}

impl ChecksumService {
    async fn send_with_checksum(
        &self,
        mut request: HttpRequest,
    ) -> Result<HttpResponse, HttpError> {
        let mut hash = Md5::new();
        let mut buffers = HttpResponseBody::new(request.body().clone()).bytes_stream();
        while let Some(buffer) = buffers.try_next().await? {
            hash.update(&buffer);
        }
        let checksum = HeaderValue::try_from(BASE64_STANDARD.encode(hash.finalize()));
        request.headers_mut().insert("content-md5", checksum.expect("Base64 is a header value"));
        let signed = self.signer.sign_again(&mut request).await;
        signed.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        self.inner.execute(request).await
    }

    fn may_lack_checksum(&self, len: usize, result: &Result<HttpResponse, HttpError>) -> bool {
        match result {
            Ok(response) => response.status() == StatusCode::BAD_REQUEST,
            // A server that requires a checksum may close the connection during a large upload,
            // before its error response is read.
            Err(error) => {
                len >= LARGE_UPLOAD_BYTES
                    && !self.has_uploaded_without.load(Relaxed)
                    && !matches!(error.kind(), HttpErrorKind::Connect | HttpErrorKind::Timeout)
            }
        }
    }
}

fn is_success(result: &Result<HttpResponse, HttpError>) -> bool {
    result.as_ref().is_ok_and(|response| response.status().is_success())
}

#[async_trait]
impl HttpService for ChecksumService {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        // Only a PUT with an object's content gets `Content-MD5`, and only for such a body is
        // `as_bytes` `None`. A copy request must not have the header.
        if request.method() != Method::PUT || request.body().as_bytes().is_some() {
            return self.inner.execute(request).await;
        }
        if !self.needs_checksum.load(Relaxed) {
            let result = self.inner.execute(request.clone()).await;
            self.has_uploaded_without.fetch_or(is_success(&result), Relaxed);
            if !self.may_lack_checksum(request.body().content_length(), &result) {
                return result;
            }
        }
        let result = self.send_with_checksum(request).await;
        self.needs_checksum.fetch_or(is_success(&result), Relaxed);
        result
    }
}
