//! Creates a namespace.

use super::{Outcome, Stamp};
use crate::{Catalog, Namespace};
use danube_core::fault::Fault;
use danube_core::name::NamespaceName;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &["created", "exists: already_exists"];

/// Creates a namespace with the default limits.
///
/// ```
/// # use danube_catalog::{Catalog, change::*};
/// # use danube_core::{NamespaceName, WallMs};
/// let agents = NamespaceName::parse("agents")?;
/// let command = Command::new(CreateNamespace { name: agents.clone() }.into(), WallMs(5));
/// let mut catalog = Catalog::default();
/// assert_eq!(catalog.apply(&command)?, Outcome::NamespaceCreated);
/// assert_eq!(catalog.namespace(&agents).map(|record| record.created_at), Some(WallMs(5)));
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CreateNamespace {
    pub name: NamespaceName,
}

impl CreateNamespace {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        if catalog.namespace(&self.name).is_some() {
            return Err(Fault::already_exists(format!("namespace `{}` exists", self.name)));
        }
        catalog.insert_namespace(self.name.clone(), Namespace::new(stamp.at));
        Ok(Outcome::NamespaceCreated)
    }
}
