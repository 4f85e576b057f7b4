//! Creates a role binding.

use super::{Outcome, Stamp};
use crate::Catalog;
use crate::security::Binding;
use danube_core::fault::Fault;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &[
    "bound",
    "already bound",
    "exists with other content: already_exists",
    "unknown role: not_found",
    "no role: invalid",
];

/// Grants roles to a principal on the cluster, a namespace, or the topics that match a pattern.
///
/// ```
/// # use danube_catalog::{Catalog, access::Permission, change::*, security::*};
/// # use danube_core::{BindingId, PrincipalName, RoleName, TopicName, WallMs};
/// let shop =
///     Principal { kind: PrincipalKind::ServiceAccount, name: PrincipalName::parse("shop")? };
/// let binding = Binding {
///     id: BindingId::parse("shop-writes")?,
///     principal: shop.clone(),
///     roles: [RoleName::parse("producer")?].into(),
///     scope: Scope::parse("topic", "/shop/**")?,
/// };
/// let mut catalog = Catalog::default();
/// catalog.apply(&Command::new(CreateBinding { binding }.into(), WallMs(5)))?;
/// let (own, other) = (TopicName::parse("/shop/orders")?, TopicName::parse("/bank/orders")?);
/// assert!(catalog.allows(&shop, Permission::Produce, Target::Topic(&own)));
/// assert!(!catalog.allows(&shop, Permission::Produce, Target::Topic(&other)));
/// assert!(!catalog.allows(&shop, Permission::Consume, Target::Topic(&own)));
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CreateBinding {
    /// The principal, its roles and the scope in which they apply.
    pub binding: Binding,
}

impl CreateBinding {
    pub(super) fn apply(&self, catalog: &mut Catalog, _: Stamp) -> Result<Outcome, Fault> {
        catalog.update_security(&[], |security| security.bind(&self.binding))?;
        Ok(Outcome::Secured)
    }
}
