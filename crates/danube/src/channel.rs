//! Connections of this binary's own clients: the operations' way to a broker, with this binary's
//! failures.

use crate::failure::Failure;
use crate::security::Security;
use danube_ops::Session;
use danube_sdk::{Client, ClientBuilder};
use danube_wire::connect::{Channel, Credentials};
use tonic::Status;

/// Where a broker is when nobody says anything. Whether it is called by TLS follows from the credentials.
pub const DEFAULT_ADDRESS: &str = "127.0.0.1:6650";
/// Where administration is tried next if no address was given: the admin port of the first release.
const FALLBACK_ADMIN_ADDRESS: &str = "127.0.0.1:50051";

/// The broker that a client talks to.
#[derive(Debug, Clone, clap::Args)]
pub struct Broker {
    /// The broker's client address [default: under `ctl` what --endpoint or the context says, else
    /// 127.0.0.1:6650]
    #[arg(short, long, value_name = "URL", env = "DANUBE_SERVICE_ADDR")]
    pub service_addr: Option<String>,
    #[command(flatten)]
    pub security: Security,
}

impl Broker {
    /// Its address as given.
    pub fn address(&self) -> &str {
        self.service_addr.as_deref().unwrap_or(DEFAULT_ADDRESS)
    }

    /// Where it is, with the files read.
    ///
    /// # Errors
    /// A file that cannot be used.
    pub fn target(&self) -> Result<Target, Failure> {
        let credentials = self.security.credentials()?;
        let is_default = self.service_addr.is_none();
        Ok(Target { address: self.address().to_owned(), is_default, credentials })
    }
}

/// Where a broker is, and what it is shown.
#[derive(Debug, Clone)]
pub struct Target {
    /// With or without `http://` or `https://`.
    pub address: String,
    /// Whether `address` is [`DEFAULT_ADDRESS`] because none was given.
    pub is_default: bool,
    /// What the connection is secured by.
    pub credentials: Credentials,
}

impl Target {
    /// A broker without security, such as one of this process.
    pub fn plain(address: impl Into<String>) -> Target {
        Target { address: address.into(), is_default: false, credentials: Credentials::default() }
    }

    /// Whether the address can be one, with these credentials.
    ///
    /// # Errors
    /// [`Exit::Usage`](crate::failure::Exit::Usage).
    pub fn check(&self) -> Result<(), Failure> {
        let checked = self.client().build().map(drop);
        checked.map_err(|error| Failure::usage(error.to_string()))
    }

    /// Connects for single calls.
    ///
    /// # Errors
    /// [`Exit::Usage`](crate::failure::Exit::Usage) for an address that cannot be,
    /// [`Exit::Unreachable`](crate::failure::Exit::Unreachable) when nobody answers.
    pub async fn connect(&self) -> Result<Channel, Failure> {
        Ok(danube_ops::channel::connect(&self.address, &self.credentials).await?)
    }

    /// For the client library.
    pub fn client(&self) -> ClientBuilder {
        Client::builder(&self.address).credentials(self.credentials.clone())
    }

    /// For operations.
    pub fn session(&self) -> Session {
        let session = Session::new(self.address.clone(), self.credentials.clone());
        if self.is_default { session.with_fallback(FALLBACK_ADMIN_ADDRESS) } else { session }
    }
}

pub use danube_ops::channel::{call, is_retryable};

/// `doing` is what failed, such as ``no producer on topic `/n/t` ``.
pub fn failure(doing: &str, status: &Status) -> Failure {
    danube_ops::channel::error(doing, status).into()
}
