//! The way to a broker, for every client of ours: where it is, whether the connection is encrypted, and who
//! calls.
//!
//! Windows are large, because a stream of batches must not wait for the peer to say that it has read; how
//! much may be under way is bounded by the windows and credits of the protocol.
//!
//! Law: what is meant to be secret never leaves in the clear, and connecting has a time limit.

#[doc(hidden)]
pub mod peer;
use rustls::CertificateError;
use std::error::Error;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{self, Certificate, ClientTlsConfig, Endpoint, Identity, Uri};
use tonic::{Request, Status};

/// Bytes that a broker may send on one stream before this side has read them.
const STREAM_WINDOW_LEN: u32 = 4 * 1024 * 1024;
/// The same for all streams of a connection together.
const CONNECTION_WINDOW_LEN: u32 = 8 * 1024 * 1024;
/// How long a peer may take to answer a ping before the connection counts as broken.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// One connection, which mends itself; each call over it says who calls.
pub type Channel = InterceptedService<transport::Channel, Authorization>;

/// How to connect to brokers.
#[derive(Debug, Clone)]
pub struct Connector {
    /// What the client calls itself.
    pub client: &'static str,
    /// What they are shown, and what they must show.
    pub credentials: Credentials,
    /// Longest wait for a connection.
    pub connect_timeout: Duration,
    /// How often an idle connection is probed, so that a peer that vanished is noticed.
    pub keep_alive: Duration,
    /// What a broker says with each call to another one; no client has that.
    pub introduction: Option<Arc<MetadataValue<Ascii>>>,
}

/// What makes a connection a secured one. Without any of it addresses are taken as they are.
#[derive(Clone, Default)]
pub struct Credentials {
    /// Encrypt, also where the address says `http://`.
    pub tls: bool,
    /// Certificates of the authorities that a broker's must come from, as PEM; without them those that the
    /// system trusts.
    pub ca: Option<Vec<u8>>,
    /// The client's own certificate and its key, as PEM.
    pub identity: Option<(Vec<u8>, Vec<u8>)>,
    /// Who calls.
    pub token: Option<Token>,
}

/// What a caller shows with each call.
#[derive(Clone)]
pub struct Token(Arc<dyn Fn() -> Result<String, String> + Send + Sync>);

/// Why there is no connection.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConnectError {
    /// The address cannot be one, or not with these credentials. Nothing was sent.
    #[error("address `{address}` {why}")]
    Address {
        /// As it was given.
        address: String,
        /// What is wrong with it, and what to write.
        why: &'static str,
    },
    /// The credentials cannot be used. Nothing was sent.
    #[error("{0}")]
    Credentials(String),
    /// Somebody answers, but the two sides do not trust or understand each other.
    #[error("no secure connection to `{url}`: {why}")]
    Untrusted {
        /// Who was called.
        url: String,
        /// Why, and what to do.
        why: String,
    },
    /// Nobody answers.
    #[error("no broker answers at `{url}`: {why}")]
    Unreachable {
        /// Who was called.
        url: String,
        /// What the system said.
        why: String,
    },
}

/// What ended a connection, or kept it from being made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cause {
    /// The two sides do not trust or understand each other: why, and what to do.
    Untrusted(String),
    /// Anything else, as the system says it.
    Broken(String),
}

/// `channel`, over which each call says who `token` is. For who has a way of his own to the broker.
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

impl Connector {
    /// Connects to `url`. Without `http://` or `https://` it is encrypted if there are credentials.
    ///
    /// # Errors
    /// See [`ConnectError`].
    pub async fn connect(&self, url: &str) -> Result<Channel, ConnectError> {
        let channel = self.connect_plain(url).await?;
        let (token, introduction) = (self.credentials.token.clone(), self.introduction.clone());
        Ok(InterceptedService::new(channel, Authorization { token, introduction }))
    }

    /// Connects as [`connect`](Self::connect) does, but returns tonic's own channel, which sends no token.
    ///
    /// # Errors
    /// See [`ConnectError`].
    pub async fn connect_plain(&self, url: &str) -> Result<transport::Channel, ConnectError> {
        self.endpoint(url)?.connect().await.map_err(|error| Cause::of(&error).into_error(url))
    }

    /// Whether `url` and the credentials can be used, as far as that shows without connecting.
    ///
    /// # Errors
    /// [`ConnectError::Address`] and [`ConnectError::Credentials`].
    pub fn check(&self, url: &str) -> Result<(), ConnectError> {
        self.endpoint(url).map(drop)
    }

    fn endpoint(&self, url: &str) -> Result<Endpoint, ConnectError> {
        let uri = self.credentials.uri(url)?;
        let is_encrypted = is_encrypted(&uri);
        let endpoint = Endpoint::from(uri);
        // Without a name where no header can carry it.
        let endpoint = endpoint.clone().user_agent(self.client).unwrap_or(endpoint);
        let endpoint = endpoint
            .connect_timeout(self.connect_timeout)
            .tcp_nodelay(true)
            .initial_stream_window_size(STREAM_WINDOW_LEN)
            .initial_connection_window_size(CONNECTION_WINDOW_LEN)
            .http2_keep_alive_interval(self.keep_alive)
            .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
            .keep_alive_while_idle(true);
        if !is_encrypted {
            return Ok(endpoint);
        }
        self.credentials.secure(endpoint, self.connect_timeout)
    }
}

impl Credentials {
    /// The same for the addresses that the broker at `url` names: encrypted if that one is.
    #[must_use]
    pub fn beyond(mut self, url: &str) -> Credentials {
        self.tls = self.uri(url).is_ok_and(|uri| is_encrypted(&uri));
        self
    }

    /// Where `address` leads.
    fn uri(&self, address: &str) -> Result<Uri, ConnectError> {
        let wrong =
            |why| ConnectError::Address { address: address.escape_debug().to_string(), why };
        let malformed = || wrong("is not a URL; give one such as `https://127.0.0.1:6650`");
        let is_secret = self.ca.is_some() || self.identity.is_some() || self.token.is_some();
        let (scheme, rest) = match address.split_once("://") {
            None if self.tls || is_secret => ("https", address),
            None => ("http", address),
            Some(("http", rest)) if !self.tls => ("http", rest),
            Some(("http" | "https", rest)) => ("https", rest),
            Some(_) => return Err(malformed()),
        };
        let uri = Uri::try_from(format!("{scheme}://{rest}")).map_err(|_| malformed())?;
        let host = uri.host().filter(|host| !host.is_empty()).ok_or_else(malformed)?;
        if is_secret && scheme == "http" && !is_loopback(host) {
            return Err(wrong(
                "would be sent the credentials in the clear; write `https://`, or leave them out",
            ));
        }
        Ok(uri)
    }

    /// Whether the certificates and the key can be used.
    ///
    /// # Errors
    /// [`ConnectError::Credentials`].
    pub fn check(&self) -> Result<(), ConnectError> {
        self.secure(Endpoint::from_static("https://localhost"), Duration::MAX).map(drop)
    }

    /// Has `endpoint` speak TLS.
    fn secure(&self, endpoint: Endpoint, limit: Duration) -> Result<Endpoint, ConnectError> {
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

/// It is not looked for in vain: what is no PEM would be no certificate at all, and then trusts nobody.
fn pem<'a>(what: &str, text: &'a [u8], label: &str) -> Result<&'a [u8], ConnectError> {
    let label = format!("{label}-----");
    match text.windows(label.len()).any(|part| part == label.as_bytes()) {
        true => Ok(text),
        false => Err(ConnectError::Credentials(format!(
            "the {what} is not in PEM form: there is no line `-----BEGIN … {label}` in it"
        ))),
    }
}

fn is_encrypted(uri: &Uri) -> bool {
    uri.scheme_str() == Some("https")
}

fn is_loopback(host: &str) -> bool {
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
}

/// Says what there is, and nothing of it.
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
    /// Always the same one.
    pub fn fixed(text: impl Into<String>) -> Token {
        let text = text.into();
        Token::renewed(move || Ok(text.clone()))
    }

    /// Asked for before each call, such as the content of a file that something renews. While it fails,
    /// calls fail as if the broker were away.
    pub fn renewed(read: impl Fn() -> Result<String, String> + Send + Sync + 'static) -> Token {
        Token(Arc::new(read))
    }

    fn header(&self) -> Result<MetadataValue<Ascii>, Status> {
        let text = (self.0)().map_err(|why| Status::unavailable(format!("no token: {why}")))?;
        let header = format!("Bearer {}", text.trim()).parse();
        let mut header: MetadataValue<Ascii> = header
            .map_err(|_| Status::unauthenticated("the token has characters that none can have"))?;
        header.set_sensitive(true);
        Ok(header)
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// Adds to each call who makes it.
#[derive(Debug, Clone)]
pub struct Authorization {
    token: Option<Token>,
    introduction: Option<Arc<MetadataValue<Ascii>>>,
}

impl Interceptor for Authorization {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(introduction) = self.introduction.as_deref() {
            request.metadata_mut().insert(crate::peer::HANDED_ON, introduction.clone());
        }
        if let Some(token) = &self.token {
            request.metadata_mut().insert("authorization", token.header()?);
        }
        Ok(request)
    }
}

impl Cause {
    /// Looks for it among the errors behind `error`.
    pub fn of(error: &(dyn Error + 'static)) -> Cause {
        let mut cause = error;
        loop {
            if let Some(of_tls) = cause.downcast_ref() {
                return Cause::Untrusted(untrusted(of_tls));
            }
            // An error of the system does not count what it wraps among its causes.
            let wrapped = cause.downcast_ref().and_then(io::Error::get_ref);
            match wrapped.map(|inner| inner as &(dyn Error + 'static)).or_else(|| cause.source()) {
                Some(inner) => cause = inner,
                None => return Cause::Broken(cause.to_string()),
            }
        }
    }
}

/// What a failure of TLS means to a person.
fn untrusted(error: &rustls::Error) -> String {
    use CertificateError::{
        BadSignature, Expired, ExpiredContext, NotValidForName, NotValidForNameContext,
        NotValidYet, NotValidYetContext, UnknownIssuer,
    };
    let why = match error {
        // The second is what another authority of the same name makes of it.
        rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature) => {
            "its certificate comes from an authority that is not trusted here; give that authority's \
             certificate (`--ca`), which a broker with `--auth-mode auto-tls` keeps in \
             `<data-dir>/tls/ca.pem`"
        }
        rustls::Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }) => {
            "its certificate is for other names; connect by a name that is in it, or have this one put in"
        }
        rustls::Error::InvalidCertificate(Expired | ExpiredContext { .. }) => {
            "its certificate has expired; renew it, and check the clock of this machine"
        }
        rustls::Error::InvalidCertificate(NotValidYet | NotValidYetContext { .. }) => {
            "its certificate is not valid yet; check the clocks of both machines"
        }
        rustls::Error::InvalidMessage(_) => {
            "it does not speak TLS; write `http://` if this broker is meant to be without"
        }
        other => return other.to_string(),
    };
    why.to_owned()
}

#[cfg(test)]
mod tests;
