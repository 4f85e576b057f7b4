//! A client: where the brokers are, and what everything opened through it shares.

use crate::connection::Options;
use crate::consumer::ConsumerBuilder;
use crate::error::Error;
use crate::producer::ProducerBuilder;
use crate::schema::Schema;
use crate::session::cluster::Cluster;
use crate::topic_cache::Opened;
use danube_wire::connect::{Credentials, Token};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

/// The way to a broker, or to a cluster of them. Cheap to clone; all clones share connections.
///
/// ```no_run
/// # async fn example() -> Result<(), danube_sdk::Error> {
/// use danube_sdk::Client;
///
/// let client = Client::connect("http://127.0.0.1:6650").await?;
/// let producer = client.producer("/default/orders").open().await?;
/// producer.send("hello", None).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Client {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) opened: Arc<Opened>,
}

/// Credentials and time limits of a client; made with [`Client::builder`].
///
/// An address with `https://`, and one without a scheme when there are credentials, is connected to by
/// TLS. Credentials are not sent to `http://`, unless that is this machine.
///
/// ```no_run
/// # fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use danube_sdk::Client;
/// use std::time::Duration;
///
/// let client = Client::builder("https://broker.example:6650")
///     .ca(std::fs::read("ca.pem")?)
///     .token("eyJhbGciOi…")
///     .call_timeout(Duration::from_secs(10))
///     .build()?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "nothing happens before `build`"]
pub struct ClientBuilder {
    url: String,
    options: Options,
}

impl Client {
    /// Connects to a broker without credentials and with the default time limits; `http://` may be left
    /// out.
    ///
    /// # Errors
    /// [`Error::Address`], [`Error::Unreachable`] and [`Error::Untrusted`].
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), danube_sdk::Error> {
    /// let client = danube_sdk::Client::connect("127.0.0.1:6650").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn connect(url: impl Into<String>) -> Result<Client, Error> {
        Client::builder(url).connect().await
    }

    /// One version of a schema, from the registry or from memory; the latest when none is named.
    ///
    /// # Errors
    /// What the registry said, or that it cannot be reached.
    ///
    /// ```no_run
    /// # async fn example(client: danube_sdk::Client) -> Result<(), danube_sdk::Error> {
    /// let schema = client.schema(17, 3).await?;
    /// println!("{}", String::from_utf8_lossy(schema.definition()));
    /// # Ok(())
    /// # }
    /// ```
    pub async fn schema(
        &self,
        id: u64,
        version: impl Into<Option<u32>>,
    ) -> Result<Arc<Schema>, Error> {
        match version.into() {
            Some(version) => self.cluster.schema(id, version).await,
            None => self.cluster.latest_schema(id).await,
        }
    }

    /// A version of a schema subject, the latest when none is named, from the registry.
    ///
    /// # Errors
    /// What the registry said, or that it cannot be reached.
    ///
    /// ```no_run
    /// # async fn example(client: danube_sdk::Client) -> Result<(), danube_sdk::Error> {
    /// let orders = client.schema_of_subject("orders", None).await?;
    /// println!("the latest version is {}", orders.version());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn schema_of_subject(
        &self,
        subject: &str,
        version: Option<u32>,
    ) -> Result<Arc<Schema>, Error> {
        self.cluster.schema_of_subject(subject, version).await
    }

    /// Connects with the default settings of this library and returns the plain channel.
    ///
    /// # Errors
    /// As [`connect`](Self::connect).
    #[doc(hidden)]
    pub async fn raw_channel(url: &str) -> Result<tonic::transport::Channel, Error> {
        Ok(Options::default().connector.connect_plain(url).await?)
    }

    /// Begins a client with credentials or time limits of its own.
    ///
    /// ```no_run
    /// # fn example() -> Result<(), danube_sdk::Error> {
    /// let client = danube_sdk::Client::builder("127.0.0.1:6650").build()?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn builder(url: impl Into<String>) -> ClientBuilder {
        ClientBuilder { url: url.into(), options: Options::default() }
    }

    /// Begins a producer on `topic`, such as `/default/orders`.
    ///
    /// ```no_run
    /// # async fn example(client: danube_sdk::Client) -> Result<(), danube_sdk::Error> {
    /// let producer = client.producer("/default/orders").name("till-4").open().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn producer(&self, topic: &str) -> ProducerBuilder {
        ProducerBuilder::new(Arc::clone(&self.cluster), topic)
    }

    /// Begins a consumer of `subscription` on `topic`, or on every topic that a pattern such as
    /// `/tenants/*/jobs` or `/agents/**` names, now and later.
    ///
    /// ```no_run
    /// # async fn example(client: danube_sdk::Client) -> Result<(), danube_sdk::Error> {
    /// let consumer = client.consumer("/default/orders", "billing").subscribe().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn consumer(&self, topic: &str, subscription: &str) -> ConsumerBuilder {
        ConsumerBuilder::new(Arc::clone(&self.cluster), topic, subscription)
    }

    /// The partitions of `topic`, by index; the topic itself when it is plain, nothing when no
    /// broker knows it.
    ///
    /// # Errors
    /// What the broker said, or that it cannot be reached.
    ///
    /// ```no_run
    /// # async fn example(client: danube_sdk::Client) -> Result<(), danube_sdk::Error> {
    /// for partition in client.partitions("/default/orders").await? {
    ///     println!("{partition}");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn partitions(&self, topic: &str) -> Result<Vec<String>, Error> {
        self.cluster.partitions(topic).await
    }
}

impl ClientBuilder {
    /// The certificates, as PEM, of the authorities that a broker's must come from (default: those that
    /// the system trusts). A broker that made its own certificate keeps them in `tls/ca.pem` of its data
    /// directory.
    pub fn ca(mut self, pem: impl Into<Vec<u8>>) -> ClientBuilder {
        self.options.connector.credentials.ca = Some(pem.into());
        self
    }

    /// The client's own certificate and its key, as PEM, for brokers that ask for one.
    pub fn identity(
        mut self,
        certificate: impl Into<Vec<u8>>,
        key: impl Into<Vec<u8>>,
    ) -> ClientBuilder {
        self.options.connector.credentials.identity = Some((certificate.into(), key.into()));
        self
    }

    /// Who this client is, shown with each call.
    pub fn token(mut self, token: impl Into<String>) -> ClientBuilder {
        self.options.connector.credentials.token = Some(Token::fixed(token));
        self
    }

    /// As [`token`](Self::token), for one that something renews. `read` is asked before each call and
    /// each session, so it should be quick; while it fails, the client goes on trying.
    ///
    /// ```no_run
    /// # fn example() -> Result<(), danube_sdk::Error> {
    /// let client = danube_sdk::Client::builder("https://broker.example:6650")
    ///     .token_from(|| std::fs::read_to_string("/run/secrets/danube-token"))
    ///     .build()?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn token_from<E: Display>(
        mut self,
        read: impl Fn() -> Result<String, E> + Send + Sync + 'static,
    ) -> ClientBuilder {
        let read = move || read().map_err(|error| error.to_string());
        self.options.connector.credentials.token = Some(Token::renewed(read));
        self
    }

    /// How long making a connection may take (default 5 s).
    pub fn connect_timeout(mut self, limit: Duration) -> ClientBuilder {
        self.options.connector.connect_timeout = limit;
        self
    }

    /// How long any call may take, and a message from its publish to its answer (default 30 s).
    /// Broken connections are mended meanwhile.
    pub fn call_timeout(mut self, limit: Duration) -> ClientBuilder {
        self.options.call_timeout = limit;
        self
    }

    /// How often an idle connection is probed (default 2 s); one that does not answer within 10 s is left.
    pub fn keep_alive(mut self, interval: Duration) -> ClientBuilder {
        self.options.connector.keep_alive = interval;
        self
    }

    /// The pause after the first failure in a row, and the longest that doubling makes of it
    /// (defaults 50 ms and 2 s).
    pub fn retry_pauses(mut self, first: Duration, max: Duration) -> ClientBuilder {
        (self.options.pause_first, self.options.pause_max) = (first, max);
        self
    }

    /// All of the above at once, for tools that have them from their flags.
    #[doc(hidden)]
    pub fn credentials(mut self, credentials: Credentials) -> ClientBuilder {
        self.options.connector.credentials = credentials;
        self
    }

    /// Makes the client and connects.
    ///
    /// # Errors
    /// As [`Client::connect`], and [`Error::Credentials`].
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), danube_sdk::Error> {
    /// let client = danube_sdk::Client::builder("127.0.0.1:6650").connect().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn connect(self) -> Result<Client, Error> {
        let client = self.build()?;
        client.cluster.channel(client.cluster.url()).await?;
        Ok(client)
    }

    /// Makes the client; it connects when something needs a connection.
    ///
    /// # Errors
    /// [`Error::Address`] and [`Error::Credentials`].
    ///
    /// ```no_run
    /// # fn example() -> Result<(), danube_sdk::Error> {
    /// let client = danube_sdk::Client::builder("127.0.0.1:6650").build()?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn build(mut self) -> Result<Client, Error> {
        let connector = &mut self.options.connector;
        connector.check(&self.url)?;
        connector.credentials = std::mem::take(&mut connector.credentials).beyond(&self.url);
        Ok(Client {
            cluster: Arc::new(Cluster::new(self.url, self.options)),
            opened: Arc::default(),
        })
    }
}
