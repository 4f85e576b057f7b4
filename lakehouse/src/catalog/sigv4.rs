//! Signs catalog requests with AWS Signature Version 4, as Glue and S3 Tables require.

use crate::config::Signing;
use crate::error::{Error, Result};
use crate::storage::Identity;
use object_store::aws::AwsAuthorizer;
use object_store::client::HttpRequest;
use reqwest_catalog::Request;
use reqwest_catalog::header::AUTHORIZATION;
use std::fmt::Display;

pub struct Signer {
    service: String,
    identity: Identity,
}

impl Signer {
    pub fn new(signing: &Signing) -> Result<Signer> {
        let identity = signing.keys.identity().map_err(|why| Error::Refused(failure(why)))?;
        Ok(Signer { service: signing.service.clone(), identity })
    }

    /// Signs the URL, the body and all headers of `request`.
    pub async fn sign(&self, request: &mut Request) -> Result<()> {
        let keys = self.identity.keys.get_credential().await;
        let keys = keys.map_err(|error| Error::Unavailable(failure(error)))?;
        let body = request.body().and_then(|body| body.as_bytes()).unwrap_or_default();
        let mut signed = HttpRequest::new(body.to_vec().into());
        *signed.method_mut() = request.method().clone();
        *signed.uri_mut() =
            request.url().as_str().parse().map_err(|_| Error::Refused(failure("invalid URL")))?;
        *signed.headers_mut() = std::mem::take(request.headers_mut());
        // The signature needs `Authorization`, so move an OAuth token to the header that Iceberg's
        // Java and Python clients use for it.
        if let Some(token) = signed.headers_mut().remove(AUTHORIZATION) {
            signed.headers_mut().insert("original-authorization", token);
        }
        AwsAuthorizer::new(&keys, &self.service, &self.identity.region)
            .try_authorize(&mut signed, None)
            .map_err(|error| Error::Refused(failure(error)))?;
        *request.headers_mut() = std::mem::take(signed.headers_mut());
        Ok(())
    }
}

fn failure(why: impl Display) -> String {
    format!("cannot sign a request to the catalog: {why}")
}
