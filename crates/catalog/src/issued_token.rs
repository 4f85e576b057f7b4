//! Identifies the access token behind state that outlives a call, such as a lease or a stored
//! consumer.

use danube_core::ids::WallMs;
use danube_core::name::PrincipalName;
use serde::{Deserialize, Serialize};

/// The claims that decide whether a revocation covers a token. They contain no secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IssuedToken {
    pub subject: PrincipalName,
    /// When the token was issued, or `None` if it lacks that claim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub issued_at: Option<WallMs>,
}
