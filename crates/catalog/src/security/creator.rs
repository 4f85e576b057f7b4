//! The principal in whose name a schedule publishes.

use super::Principal;
use danube_core::ids::WallMs;
use danube_core::name::PrincipalName;
use serde::{Deserialize, Serialize};

/// Who set a schedule, as the token of that request said. The expiry of the token does not end
/// the schedule, but its revocation does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Creator {
    /// Whose bindings and quota apply.
    pub principal: Principal,
    /// The name by which the token is revoked.
    pub subject: PrincipalName,
    /// When the token was issued, if it said so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub issued_at: Option<WallMs>,
}
