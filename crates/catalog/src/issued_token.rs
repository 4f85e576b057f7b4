//! Names a token for which something is kept after its call has ended.

use danube_core::ids::WallMs;
use danube_core::name::PrincipalName;
use serde::{Deserialize, Serialize};

/// What a revocation needs to know of a token. It contains no secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IssuedToken {
    pub subject: PrincipalName,
    /// `None` if the token lacks that claim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub issued_at: Option<WallMs>,
}
