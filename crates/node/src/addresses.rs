//! The addresses of a running broker.

use std::net::SocketAddr;

/// The socket addresses on which a broker listens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Addresses {
    /// The gRPC address for clients. It also serves the admin API unless that has its own address.
    pub broker: SocketAddr,
    /// The gRPC address of the admin API.
    pub admin: SocketAddr,
    /// The HTTP address of the web console and the Prometheus metrics.
    pub http: SocketAddr,
}
