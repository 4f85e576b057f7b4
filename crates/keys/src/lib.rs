//! Secrets, authentication tokens, TLS certificates and the audit log's hash chain.
//!
//! A [`TokenKey`] issues and verifies tokens, a [`ClusterSecret`] derives a cluster's keys, and a
//! [`TlsServer`] presents a broker's [`Certificate`]. Authorization is decided by the catalog. All
//! cryptographic primitives come from libraries.
//!
//! Invariant: secrets are never printed, and any client input yields a principal or an error, never
//! a panic.

mod audit;
mod certificate;
mod cluster;
#[doc(hidden)]
pub mod fuzzing;
mod token;

pub use audit::{AuditChain, AuditChainError, AuditEntry, AuditLine};
pub use certificate::{
    BrokerTrust, Certificate, CertificateError, ClusterCa, PeerAuthError, PemKeyPair,
    TlsCredentials, TlsServer, expiry,
};
pub use cluster::{CLUSTER_SECRET_LEN_MIN, ClusterSecret, ClusterSecretError};
pub use rustls::pki_types::{CertificateDer, ServerName};
pub use token::{
    COMPACT_TOKEN_HEADER, COMPACT_TOKEN_PREFIX, IssuedToken, SECRET_LEN_MIN, TOKEN_LEN_MAX,
    TaskScope, TokenClaims, TokenError, TokenKey, TokenKeyError,
};

#[cfg(test)]
use test_limit as _;
