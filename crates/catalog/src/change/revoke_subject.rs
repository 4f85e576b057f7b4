//! Revokes a principal's tokens.

use super::{Outcome, Stamp};
use crate::Catalog;
use danube_core::fault::Fault;
use danube_core::name::PrincipalName;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &["revoked", "last administrator: precondition"];

/// Revokes all of a principal's tokens that were issued up to now or have no issue time.
///
/// ```
/// # use danube_catalog::{Catalog, change::*};
/// # use danube_core::{PrincipalName, WallMs};
/// let subject = PrincipalName::parse("ann")?;
/// let revoke = RevokeSubject { subject: subject.clone(), super_admins: vec![] };
/// let mut catalog = Catalog::default();
/// catalog.apply(&Command::new(revoke.into(), WallMs(5)))?;
/// assert!(catalog.is_revoked(&subject, Some(WallMs(5))) && catalog.is_revoked(&subject, None));
/// assert!(!catalog.is_revoked(&subject, Some(WallMs(6))), "a later token is valid");
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RevokeSubject {
    /// The principal named in the tokens' subject claim.
    pub subject: PrincipalName,
    /// Super admins from the proposing broker's configuration, used to check that an administrator
    /// remains.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub super_admins: Vec<PrincipalName>,
}

impl RevokeSubject {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        catalog.update_security(&self.super_admins, |security| {
            security.revoke(&self.subject, stamp.at)
        })?;
        Ok(Outcome::Secured)
    }
}
