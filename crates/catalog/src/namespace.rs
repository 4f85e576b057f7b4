//! The catalog's record of a namespace, with the limits that it sets for its topics.
//! [`crate::settings`] resolves the effective limits, and the broker enforces them.

use crate::Catalog;
use crate::limits::{LIMITS, Limit, Limits, ScopedLimit, ScopedLimits};
use danube_core::ids::WallMs;
use danube_core::name::NamespaceName;
use serde::{Deserialize, Serialize};

/// A named group of topics with shared limits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Namespace {
    /// When the namespace was created; 0 for the built-in namespaces.
    pub created_at: WallMs,
    /// The limits that the namespace sets for its topics.
    pub policies: Limits,
    /// For each limit in `policies` that a namespace administrator has set: that value, and the
    /// ceiling that a cluster administrator set, if any. Needs format level 16.
    #[serde(default, skip_serializing_if = "ScopedLimits::is_empty")]
    pub limits_by_scope: ScopedLimits,
}

impl Namespace {
    /// Creates a namespace that sets no limits.
    pub fn new(created_at: WallMs) -> Namespace {
        Namespace {
            created_at,
            policies: Limits::default(),
            limits_by_scope: ScopedLimits::default(),
        }
    }

    pub(crate) fn scoped_limit(&self, limit: Limit) -> ScopedLimit {
        self.limits_by_scope.get(&self.policies, limit)
    }

    pub(crate) fn update_limit(
        &mut self,
        limit: Limit,
        change: impl FnOnce(ScopedLimit) -> ScopedLimit,
    ) {
        self.limits_by_scope.update(&mut self.policies, limit, change);
    }
}

impl Catalog {
    pub(crate) fn namespace_limit(&self, name: &NamespaceName, limit: Limit) -> ScopedLimit {
        self.namespace(name).map(|found| found.scoped_limit(limit)).unwrap_or_default()
    }
}

/// Returns the fixed namespace limits that snapshots below format level 4 contain. Limits were not
/// configurable before that level.
pub(super) fn limits_before_level_4() -> Limits {
    let mut limits: Limits = LIMITS.map(|limit| (limit, 0)).into_iter().collect();
    limits.set(Limit::MaxMessageSize, Some(10 << 20));
    limits
}
