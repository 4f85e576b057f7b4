//! An authenticated connection to a REST catalog: the OAuth token, the settings that the
//! catalog returns from `/v1/config`, and the errors in its responses.

use super::sigv4::Signer;
use crate::config::CatalogConfig;
use crate::error::{Error, Result, with_root_cause};
use bytes::Bytes;
use reqwest_catalog::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use reqwest_catalog::{Client, Method, Request, RequestBuilder, StatusCode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::HashMap;
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const USER_AGENT: &str = concat!("danube-lakehouse/", env!("CARGO_PKG_VERSION"));
/// The version of the REST specification that requests declare.
const SPECIFICATION: &str = "0.14.1";

pub struct Connection {
    client: Client,
    uri: String,
    /// The catalog's defaults, the configured properties and the catalog's overrides, merged.
    pub properties: HashMap<String, String>,
    token: Option<String>,
    signer: Option<Signer>,
}

#[derive(Deserialize)]
struct ServerSettings {
    defaults: Option<HashMap<String, String>>,
    overrides: Option<HashMap<String, String>>,
}

#[derive(Deserialize)]
struct Grant {
    access_token: String,
}

impl Connection {
    pub async fn open(config: &CatalogConfig) -> Result<Connection> {
        let client = Client::builder().timeout(REQUEST_TIMEOUT).user_agent(USER_AGENT).build()?;
        let mut connection = Connection {
            client,
            uri: config.uri.clone(),
            properties: config.properties.clone(),
            token: None,
            signer: config.signing.as_ref().map(Signer::new).transpose()?,
        };
        if config.uses_oauth {
            connection.authenticate().await?;
        }
        let mut request =
            connection.request(Method::GET, format!("{}/v1/config", connection.uri))?;
        if let Some(warehouse) = connection.properties.get("warehouse") {
            request = request.query(&[("warehouse", warehouse)]);
        }
        let settings: ServerSettings = connection.send(request.build()?).await?.json()?;
        let mut overrides = settings.overrides.unwrap_or_default();
        if let Some(uri) = overrides.remove("uri") {
            connection.uri = uri;
        }
        connection.properties = settings.defaults.unwrap_or_default();
        connection.properties.extend(config.properties.clone());
        connection.properties.extend(overrides);
        if config.uses_oauth {
            connection.authenticate().await?;
        }
        Ok(connection)
    }

    /// Sends a request to `path`, which is relative to the catalog's prefix.
    pub async fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<Vec<u8>>,
    ) -> Result<Response> {
        let url = match self.properties.get("prefix").filter(|prefix| !prefix.is_empty()) {
            Some(prefix) => format!("{}/v1/{prefix}/{path}", self.uri),
            None => format!("{}/v1/{path}", self.uri),
        };
        let mut request = self.request(method, url)?.build()?;
        *request.body_mut() = body.map(Into::into);
        self.send(request).await
    }

    /// Takes the property `token`, or else exchanges `credential` for a token if there is none yet.
    async fn authenticate(&mut self) -> Result<()> {
        if let Some(token) = self.properties.get("token") {
            self.token = Some(token.clone());
        }
        let property = |name: &str| self.properties.get(name).map(String::as_str);
        let Some(credential) = property("credential").filter(|_| self.token.is_none()) else {
            return Ok(());
        };
        let mut form = vec![
            ("grant_type", "client_credentials"),
            ("scope", property("scope").unwrap_or("catalog")),
        ];
        match credential.split_once(':') {
            Some((id, secret)) => form.extend([("client_id", id), ("client_secret", secret)]),
            None => form.push(("client_secret", credential)),
        }
        for name in ["audience", "resource"] {
            form.extend(property(name).map(|value| (name, value)));
        }
        let url = property("oauth2-server-uri").filter(|url| !url.is_empty());
        let url = url.map_or_else(|| format!("{}/v1/oauth/tokens", self.uri), String::from);
        let mut request = self.request(Method::POST, url)?.form(&form).build()?;
        let form_type = HeaderValue::from_static("application/x-www-form-urlencoded");
        request.headers_mut().insert(CONTENT_TYPE, form_type);
        let grant: Grant = self.send(request).await?.json()?;
        self.token = Some(grant.access_token);
        Ok(())
    }

    /// Starts a request with the connection's headers. Those in `header.*` properties win.
    fn request(&self, method: Method, url: String) -> Result<RequestBuilder> {
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        headers.insert("x-client-version", HeaderValue::from_static(SPECIFICATION));
        if let Some(token) = &self.token {
            let value = HeaderValue::try_from(format!("Bearer {token}")).map_err(|_| {
                Error::Refused("catalog: the token is not valid in a header".into())
            })?;
            headers.insert(AUTHORIZATION, value);
        }
        for (key, value) in &self.properties {
            let Some(name) = key.strip_prefix("header.") else { continue };
            let (Ok(name), Ok(value)) =
                (HeaderName::try_from(name), HeaderValue::from_bytes(value.as_bytes()))
            else {
                return Err(Error::Refused(format!("catalog: `{key}` is not a valid header")));
            };
            headers.insert(name, value);
        }
        Ok(self.client.request(method, url).headers(headers))
    }

    async fn send(&self, mut request: Request) -> Result<Response> {
        // A separate OAuth server must not receive the AWS session token.
        let is_for_catalog =
            url::Url::parse(&self.uri).is_ok_and(|uri| uri.origin() == request.url().origin());
        if is_for_catalog && let Some(signer) = &self.signer {
            signer.sign(&mut request).await?;
        }
        let aws_token = request.headers().get("x-amz-security-token");
        let aws_token = aws_token.and_then(|token| token.to_str().ok()).map(String::from);
        let secrets = aws_token.into_iter().chain(self.token.clone()).collect();
        let response = self.client.execute(request).await?;
        Ok(Response { status: response.status(), body: response.bytes().await?, secrets })
    }
}

pub struct Response {
    pub status: StatusCode,
    body: Bytes,
    /// The request's tokens, to be redacted from errors. AWS echoes them when it rejects a
    /// signature.
    secrets: Vec<String>,
}

impl Response {
    /// Fails with the catalog's message unless the request has succeeded.
    pub fn check(&self) -> Result<()> {
        if self.status.is_success() {
            return Ok(());
        }
        // Encoding the JSON again removes optional escapes, which would keep a token from being
        // redacted.
        let text = match serde_json::from_slice::<Value>(&self.body) {
            Ok(json) => json.to_string(),
            Err(_) => String::from_utf8_lossy(&self.body).into_owned(),
        };
        let why = crate::error::redact(&format!("catalog: {}: {text}", self.status), &self.secrets);
        Err(match self.status.as_u16() {
            400 | 401 | 403 | 404 => Error::Refused(why),
            _ => Error::Unavailable(why),
        })
    }

    pub fn json<T: DeserializeOwned>(&self) -> Result<T> {
        self.check()?;
        serde_json::from_slice(&self.body).map_err(|error| {
            Error::Unavailable(format!("catalog: cannot parse the response: {error}"))
        })
    }
}

impl From<reqwest_catalog::Error> for Error {
    fn from(error: reqwest_catalog::Error) -> Error {
        Error::Unavailable(format!("catalog: {}", with_root_cause(&error)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(status: StatusCode, body: &'static str) -> Response {
        Response { status, body: body.into(), secrets: vec!["session/token".into()] }
    }

    #[test]
    fn failures_are_classified_and_show_no_credentials() {
        let refused = response(StatusCode::FORBIDDEN, r#"{"message": "not session\/token"}"#);
        let why = r#"catalog: 403 Forbidden: {"message":"not ***"}"#;
        assert_eq!(refused.check(), Err(Error::Refused(why.into())));
        let away = response(StatusCode::SERVICE_UNAVAILABLE, "<html>");
        assert!(matches!(away.check(), Err(Error::Unavailable(_))));
        let unexpected = response(StatusCode::OK, r#"{"key": "vended"}"#).json::<Grant>();
        assert!(!unexpected.err().unwrap().to_string().contains("vended"));
    }
}
