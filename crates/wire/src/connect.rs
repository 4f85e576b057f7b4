//! Opens gRPC channels to a broker, with optional TLS and a bearer token.
//!
//! The HTTP/2 flow-control windows are large so that a stream of batches does not stall on them.
//! The protocol's own windows and credits bound the data in flight.
//!
//! Invariant: credentials are never sent unencrypted except to a loopback address, and every
//! connection attempt has a timeout.

#[doc(hidden)]
pub mod peer;
use rustls::CertificateError;
use std::error::Error;
use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{self, Certificate, ClientTlsConfig, Endpoint, Identity, Uri};
use tonic::{Request, Status};

/// HTTP/2 receive window of one stream, in bytes.
pub const STREAM_WINDOW_LEN: u32 = 4 * 1024 * 1024;
/// HTTP/2 receive window of a whole connection, in bytes.
const CONNECTION_WINDOW_LEN: u32 = 8 * 1024 * 1024;
/// HTTP/2 receive window of a connection between brokers, in bytes. The connection carries the
/// relayed streams of all clients, and each stalled one occupies up to a stream's window of it.
const BROKER_CONNECTION_WINDOW_LEN: u32 = 1024 * 1024 * 1024;
/// Time to wait for the reply to an HTTP/2 ping before the connection is considered broken.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// A gRPC channel that reconnects automatically and adds the caller's token to each request.
pub type Channel = InterceptedService<transport::Channel, Authorization>;

/// Settings for connecting to brokers.
#[derive(Debug, Clone)]
pub struct Connector {
    /// The client's name, sent in the `user-agent` header.
    pub client: &'static str,
    /// The TLS settings and the token to connect with.
    pub credentials: Credentials,
    /// Timeout for establishing a connection.
    pub connect_timeout: Duration,
    /// Interval between HTTP/2 keep-alive pings, which detect a dead peer on an idle connection.
    pub keep_alive: Duration,
    /// Header value with which a broker identifies itself on calls to other brokers. Clients leave
    /// it `None`.
    pub introduction: Option<Arc<MetadataValue<Ascii>>>,
}

/// TLS settings and credentials for a connection. With the defaults, only `https://` addresses use
/// TLS.
#[derive(Clone, Default)]
pub struct Credentials {
    /// Use TLS even if the address starts with `http://`.
    pub tls: bool,
    /// CA certificates in PEM format for verifying the broker. `None` uses the system's trust
    /// store.
    pub ca: Option<Vec<u8>>,
    /// The client certificate and private key for mutual TLS, in PEM format.
    pub identity: Option<(Vec<u8>, Vec<u8>)>,
    /// The bearer token that authenticates the caller.
    pub token: Option<Token>,
}

/// The source of the bearer token that is sent with each call.
#[derive(Clone)]
pub struct Token(Arc<dyn Fn() -> Result<String, String> + Send + Sync>);

/// An error from connecting to a broker.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConnectError {
    /// The broker address is malformed, or would expose the credentials on an unencrypted
    /// connection. No connection was attempted.
    #[error("address `{address}` {why}")]
    Address {
        /// The address as the caller gave it.
        address: String,
        /// The problem with the address, and how to correct it.
        why: &'static str,
    },
    /// A TLS certificate or private key is invalid. No connection was attempted.
    #[error("{0}")]
    Credentials(String),
    /// The server is reachable, but the TLS handshake failed.
    #[error("no secure connection to `{url}`: {why}")]
    Untrusted {
        /// The broker's URL.
        url: String,
        /// The cause of the TLS failure, and a remedy.
        why: String,
    },
    /// The broker could not be reached.
    #[error("no broker answers at `{url}`: {why}")]
    Unreachable {
        /// The broker's URL.
        url: String,
        /// The underlying I/O or transport error.
        why: String,
    },
}

/// The root cause of a failed or lost connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cause {
    /// A TLS failure, described with its cause and a remedy.
    Untrusted(String),
    /// A failure other than TLS, with the message of the underlying error.
    Broken(String),
}

/// Wraps an existing tonic channel so that each call carries `token`. Use it for a custom
/// transport.
pub fn over(channel: transport::Channel, token: Option<Token>) -> Channel {
    InterceptedService::new(channel, Authorization { token, introduction: None })
}

impl Default for Connector {
    fn default() -> Connector {
        Connector {
            client: "danube",
            credentials: Credentials::default(),
            connect_timeout: Duration::from_secs(5),
            keep_alive: Duration::from_secs(20),
            introduction: None,
        }
    }
}

/// A connection that is being opened.
type Dialing = Pin<Box<dyn Future<Output = Result<transport::Channel, transport::Error>> + Send>>;

/// Connects to `endpoint`. The future is boxed, so that the HTTP/2 client is compiled here and not
/// in each crate that connects.
fn dial(endpoint: Endpoint) -> Dialing {
    Box::pin(async move { endpoint.connect().await })
}

impl Connector {
    /// Connects to `url`. An address without a scheme uses TLS if any credentials are set.
    ///
    /// # Errors
    /// See [`ConnectError`].
    pub async fn connect(&self, url: &str) -> Result<Channel, ConnectError> {
        self.connect_with(url, |endpoint| endpoint).await
    }

    /// Connects like [`connect`](Self::connect), after `configure` has changed the endpoint.
    ///
    /// # Errors
    /// See [`ConnectError`].
    #[doc(hidden)]
    pub async fn connect_with(
        &self,
        url: &str,
        configure: fn(Endpoint) -> Endpoint,
    ) -> Result<Channel, ConnectError> {
        let dialing = dial(configure(self.endpoint(url)?));
        let channel = dialing.await.map_err(|error| Cause::of(&error).into_error(url))?;
        let token = self.credentials.token.clone();
        let introduction = self.introduction.clone();
        Ok(InterceptedService::new(channel, Authorization { token, introduction }))
    }

    /// Connects like [`connect`](Self::connect), but returns a bare tonic channel that sends no
    /// token.
    ///
    /// # Errors
    /// See [`ConnectError`].
    pub async fn connect_plain(&self, url: &str) -> Result<transport::Channel, ConnectError> {
        dial(self.endpoint(url)?).await.map_err(|error| Cause::of(&error).into_error(url))
    }

    /// Validates `url` and the credentials without connecting.
    ///
    /// # Errors
    /// [`ConnectError::Address`] or [`ConnectError::Credentials`].
    pub fn check(&self, url: &str) -> Result<(), ConnectError> {
        self.endpoint(url).map(drop)
    }

    fn endpoint(&self, url: &str) -> Result<Endpoint, ConnectError> {
        let uri = self.credentials.uri(url)?;
        let is_encrypted = is_encrypted(&uri);
        let endpoint = Endpoint::from(uri);
        // Omit the user agent if the name is not a valid header value.
        let endpoint = endpoint.clone().user_agent(self.client).unwrap_or(endpoint);
        let connection_window_len = if self.introduction.is_some() {
            BROKER_CONNECTION_WINDOW_LEN
        } else {
            CONNECTION_WINDOW_LEN
        };
        let endpoint = endpoint
            .connect_timeout(self.connect_timeout)
            .tcp_nodelay(true)
            .initial_stream_window_size(STREAM_WINDOW_LEN)
            .initial_connection_window_size(connection_window_len)
            .http2_keep_alive_interval(self.keep_alive)
            .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
            .keep_alive_while_idle(true);
        if !is_encrypted {
            return Ok(endpoint);
        }
        self.credentials.enable_tls(endpoint, self.connect_timeout)
    }
}

impl Credentials {
    /// Returns the credentials to use when the broker at `url` redirects the client to another
    /// broker. They require TLS if the connection to `url` uses it, so a redirect cannot downgrade
    /// the connection.
    #[must_use]
    pub fn beyond(mut self, url: &str) -> Credentials {
        self.tls = self.uri(url).is_ok_and(|uri| is_encrypted(&uri));
        self
    }

    /// Parses `address` and chooses its scheme. Refuses to send credentials unencrypted to a remote
    /// host.
    fn uri(&self, address: &str) -> Result<Uri, ConnectError> {
        let invalid_address =
            |why| ConnectError::Address { address: address.escape_debug().to_string(), why };
        let malformed = || invalid_address("is not a URL; use the form `https://127.0.0.1:6650`");
        let has_credentials = self.ca.is_some() || self.identity.is_some() || self.token.is_some();
        let (scheme, rest) = match address.split_once("://") {
            None if self.tls || has_credentials => ("https", address),
            None => ("http", address),
            Some(("http", rest)) if !self.tls => ("http", rest),
            Some(("http" | "https", rest)) => ("https", rest),
            Some(_) => return Err(malformed()),
        };
        let uri = Uri::try_from(format!("{scheme}://{rest}")).map_err(|_| malformed())?;
        let host = uri.host().filter(|host| !host.is_empty()).ok_or_else(malformed)?;
        if has_credentials && scheme == "http" && !is_loopback(host) {
            return Err(invalid_address(
                "would receive the credentials in the clear; use `https://`, or omit the \
                 credentials",
            ));
        }
        Ok(uri)
    }

    /// Validates the certificates and the private key.
    ///
    /// # Errors
    /// [`ConnectError::Credentials`].
    pub fn check(&self) -> Result<(), ConnectError> {
        self.enable_tls(Endpoint::from_static("https://localhost"), Duration::MAX).map(drop)
    }

    /// Enables TLS on `endpoint`, with `limit` as the handshake timeout.
    fn enable_tls(&self, endpoint: Endpoint, limit: Duration) -> Result<Endpoint, ConnectError> {
        endpoint.tls_config(self.tls_config()?.timeout(limit)).map_err(|error| {
            let (Cause::Untrusted(why) | Cause::Broken(why)) = Cause::of(&error);
            ConnectError::Credentials(format!("the certificates or the key cannot be used: {why}"))
        })
    }

    fn tls_config(&self) -> Result<ClientTlsConfig, ConnectError> {
        let config = match &self.ca {
            Some(ca) => {
                let ca = pem("authority's certificate", ca, "CERTIFICATE")?;
                ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca))
            }
            None => ClientTlsConfig::new().with_native_roots(),
        };
        let Some((certificate, key)) = &self.identity else { return Ok(config) };
        let certificate = pem("client's certificate", certificate, "CERTIFICATE")?;
        let key = pem("client's key", key, "PRIVATE KEY")?;
        Ok(config.identity(Identity::from_pem(certificate, key)))
    }
}

/// Checks that `text` contains a PEM block of type `label`. Other input would silently be read as
/// an empty list of certificates, which trusts no broker.
fn pem<'a>(what: &str, text: &'a [u8], label: &str) -> Result<&'a [u8], ConnectError> {
    let label = format!("{label}-----");
    if text.windows(label.len()).any(|part| part == label.as_bytes()) {
        Ok(text)
    } else {
        Err(ConnectError::Credentials(format!(
            "the {what} is not in PEM form: there is no line `-----BEGIN … {label}` in it"
        )))
    }
}

fn is_encrypted(uri: &Uri) -> bool {
    uri.scheme_str() == Some("https")
}

fn is_loopback(host: &str) -> bool {
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
}

/// Shows which credentials are set, but not their contents.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("tls", &self.tls)
            .field("ca", &self.ca.is_some())
            .field("identity", &self.identity.is_some())
            .field("token", &self.token)
            .finish()
    }
}

impl Token {
    /// Creates a token with a constant value.
    pub fn fixed(text: impl Into<String>) -> Token {
        let text = text.into();
        Token::renewed(move || Ok(text.clone()))
    }

    /// Creates a token that is obtained from `read` before each call, for example from a file that
    /// is rotated. While `read` fails, calls fail with `UNAVAILABLE`.
    pub fn renewed(read: impl Fn() -> Result<String, String> + Send + Sync + 'static) -> Token {
        Token(Arc::new(read))
    }

    fn header(&self) -> Result<MetadataValue<Ascii>, Status> {
        let text = (self.0)().map_err(|why| Status::unavailable(format!("no token: {why}")))?;
        let header = format!("Bearer {}", text.trim()).parse();
        let mut header: MetadataValue<Ascii> = header.map_err(|_| {
            Status::unauthenticated(
                "the token contains characters that are not valid in an HTTP header",
            )
        })?;
        header.set_sensitive(true);
        Ok(header)
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// An interceptor that adds the bearer token, and the calling broker's identity if any, to each
/// request.
#[derive(Debug, Clone)]
pub struct Authorization {
    token: Option<Token>,
    introduction: Option<Arc<MetadataValue<Ascii>>>,
}

impl Interceptor for Authorization {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(introduction) = self.introduction.as_deref() {
            request.metadata_mut().insert(crate::peer::FORWARDED, introduction.clone());
        }
        if let Some(token) = &self.token {
            request.metadata_mut().insert("authorization", token.header()?);
        }
        Ok(request)
    }
}

impl Cause {
    /// Finds the root cause in the source chain of `error`.
    pub fn of(error: &(dyn Error + 'static)) -> Cause {
        let mut cause = error;
        loop {
            if let Some(tls_error) = cause.downcast_ref() {
                return Cause::Untrusted(describe_tls_error(tls_error));
            }
            // `io::Error::source` skips the error that it wraps, so unwrap it explicitly.
            let wrapped = cause.downcast_ref().and_then(io::Error::get_ref);
            match wrapped.map(|inner| inner as &(dyn Error + 'static)).or_else(|| cause.source()) {
                Some(inner) => cause = inner,
                None => return Cause::Broken(cause.to_string()),
            }
        }
    }
}

/// Describes a TLS error for the user, with a remedy where one is known.
fn describe_tls_error(error: &rustls::Error) -> String {
    use CertificateError::{
        BadSignature, Expired, ExpiredContext, NotValidForName, NotValidForNameContext,
        NotValidYet, NotValidYetContext, UnknownIssuer,
    };
    let why = match error {
        // `BadSignature` occurs when a different CA has the same name as a trusted one.
        rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature) => {
            "its certificate comes from an authority that is not trusted here; give that \
             authority's certificate (`--ca`), which a broker with `--auth-mode auto-tls` keeps in \
             `<data-dir>/tls/ca.pem`"
        }
        rustls::Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }) => {
            "its certificate is for other names; connect with a host name that it lists, or \
             reissue it for this one"
        }
        rustls::Error::InvalidCertificate(Expired | ExpiredContext { .. }) => {
            "its certificate has expired; renew it, and check the clock of this machine"
        }
        rustls::Error::InvalidCertificate(NotValidYet | NotValidYetContext { .. }) => {
            "its certificate is not valid yet; check the clocks of both machines"
        }
        rustls::Error::InvalidMessage(_) => {
            "it does not speak TLS; use `http://` if this broker runs without TLS"
        }
        other => return other.to_string(),
    };
    why.to_owned()
}

#[cfg(test)]
mod tests;
