//! A namespace and the limits of its topics.
//!
//! Which limit holds for a topic is decided in [`crate::settings`], who enforces it is the broker.

use crate::Catalog;
use crate::limits::{LIMITS, Limit, Limits, ScopedLimit, ScopedLimits};
use danube_core::ids::WallMs;
use danube_core::name::NamespaceName;
use serde::{Deserialize, Serialize};

/// Where topics live.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Namespace {
    /// When it was made; 0 for the namespaces that were always there.
    pub created_at: WallMs,
    /// The limits that it sets for its topics.
    pub policies: Limits,
    /// Which of them its own administrators have set. Level 16.
    #[serde(default, skip_serializing_if = "ScopedLimits::is_empty")]
    pub limits_by_scope: ScopedLimits,
}

impl Namespace {
    /// A namespace that sets no limits.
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

/// What every snapshot of a level below 4 has in place of limits: then nobody could set any.
pub(super) fn limits_before_level_4() -> Limits {
    let mut limits: Limits = LIMITS.map(|limit| (limit, 0)).into_iter().collect();
    limits.set(Limit::MaxMessageSize, Some(10 << 20));
    limits
}
