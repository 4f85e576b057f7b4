//! The addresses of a running broker.

use std::net::SocketAddr;

/// Where a broker listens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Addresses {
    /// For clients (gRPC), and for administrators unless they have an address of their own.
    pub broker: SocketAddr,
    /// For administrators (gRPC).
    pub admin: SocketAddr,
    /// For people and Prometheus (HTTP).
    pub http: SocketAddr,
}
