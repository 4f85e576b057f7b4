//! Sets limits of a namespace's topics.

use super::{Outcome, Stamp};
use crate::Catalog;
use crate::settings::{Limit, Limits};
use danube_core::fault::Fault;
use danube_core::name::NamespaceName;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] =
    &["set", "cleared", "unknown namespace: not_found", "limits: invalid"];

/// Sets or clears a namespace's limits. Limits in neither list are unchanged.
///
/// ```
/// # use danube_catalog::{Catalog, change::*, settings::*};
/// # use danube_core::{NamespaceName, WallMs};
/// let set = SetNamespacePolicies {
///     namespace: NamespaceName::parse("default")?,
///     set: [(Limit::MaxProducersPerTopic, 3)].into_iter().collect(),
///     clear: vec![],
/// };
/// let mut catalog = Catalog::default();
/// catalog.apply(&Command::new(set.into(), WallMs(5)))?;
/// let namespace = catalog.namespace(&NamespaceName::parse("default")?).expect("built in");
/// assert_eq!(namespace.policies.get(Limit::MaxProducersPerTopic), Some(3));
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetNamespacePolicies {
    pub namespace: NamespaceName,
    /// Limits to set.
    pub set: Limits,
    /// Limits to reset to the broker default.
    pub clear: Vec<Limit>,
}

impl SetNamespacePolicies {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        self.set.check()?;
        let name = &self.namespace;
        let namespace = catalog
            .namespace_mut(name)
            .ok_or_else(|| Fault::not_found(format!("namespace `{name}` does not exist")))?;
        for (limit, value) in self.set.iter() {
            namespace.update_limit(limit, |scoped| scoped.with(stamp.authority, Some(value)));
        }
        for limit in &self.clear {
            namespace.update_limit(*limit, |scoped| scoped.above(stamp.authority));
        }
        Ok(Outcome::NamespacePoliciesSet)
    }
}
