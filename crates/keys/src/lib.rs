//! Secrets, tokens and certificates.
//!
//! A [`TokenKey`] makes and reads the tokens that say who calls; a [`ClusterSecret`] is what all keys of a
//! cluster follow from; a [`TlsServer`] shows a broker's [`Certificate`]. What a caller may do is decided by the
//! catalog; where secrets come from, by the binary. Cryptography is that of libraries.
//!
//! Law: no secret is printed, and what is read from a client ends in a principal or an error.

mod audit;
mod certificate;
mod cluster;
#[doc(hidden)]
pub mod fuzzing;
mod token;

pub use audit::{AuditEntry, AuditLine, Chain, ChainError};
pub use certificate::{
    Authority, BrokerTrust, Certificate, CertificateError, NoBroker, Pem, TlsServer, expiry,
};
pub use cluster::{CLUSTER_SECRET_LEN_MIN, ClusterSecret, ClusterSecretError};
pub use rustls::pki_types::{CertificateDer, ServerName};
pub use token::{
    Issued, SECRET_LEN_MIN, TOKEN_LEN_MAX, TokenError, TokenKey, TokenKeyError, TokenOf,
};
