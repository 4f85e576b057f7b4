//! Settings for authentication, TLS and quotas.

use danube_core::name::PrincipalName;
use danube_keys::{TlsServer, TokenKey};
use std::path::PathBuf;

/// Who is let in.
#[derive(Debug, Clone, Default)]
pub struct SecurityOptions {
    /// Reads the tokens that every call must bring. Without it, whoever reaches an address may do
    /// anything there.
    pub tokens: Option<TokenKey>,
    /// Whom no binding has to allow anything.
    pub super_admins: Vec<PrincipalName>,
    /// Speaks TLS at every address. Without it, whoever is on the way reads along.
    pub tls: Option<TlsServer>,
    /// Where the certificate is that clients know this broker by, if it is none that they have anyway.
    pub authority: Option<PathBuf>,
    /// What each of those who have a token may use.
    pub quota: Quota,
    /// Whether `/metrics` is answered without one.
    pub open_metrics: bool,
}

/// What one principal may use of a broker, over all its connections; 0 means unlimited.
#[derive(Debug, Clone, Copy, Default)]
pub struct Quota {
    /// Connections.
    pub max_connections: u32,
    /// Messages that it publishes, per second.
    pub max_publish_rate: u32,
}
