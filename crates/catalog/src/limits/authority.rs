//! Tracks the scope of the administrator who set each limit. A limit set with wider rights is a
//! ceiling for administrators with narrower rights: they may tighten it, but not raise or remove
//! it.

use super::{Limit, Limits};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The widest scope (topic, namespace or cluster) in which the requester of a change holds the
/// permission for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Authority {
    /// The requester's role binding covers only some topics.
    Topic,
    /// The requester's role binding covers the namespace.
    Namespace,
    /// The requester's role binding covers the cluster. This also applies to super admins,
    /// manifests, brokers, every client of a broker without authentication, and every command below
    /// format level 16.
    #[default]
    Cluster,
}

impl Authority {
    pub(crate) fn is_cluster(&self) -> bool {
        *self == Authority::Cluster
    }
}

/// One limit of a namespace or topic, stored as up to three values: one for each kind of
/// administrator (cluster, namespace, topic) that has set it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ScopedLimit {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cluster: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) namespace: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) topic: Option<u32>,
}

impl ScopedLimit {
    /// Returns the limit's value from the narrowest administrator scope that has set one.
    pub(crate) fn value(self) -> Option<u32> {
        self.topic.or(self.namespace).or(self.cluster)
    }

    /// Returns a copy that keeps only the values set by administrator scopes wider than
    /// `authority`.
    pub(crate) fn above(self, authority: Authority) -> ScopedLimit {
        self.with(authority, None)
    }

    /// Returns whether the limit is set, and only by administrator scopes wider than `authority`.
    pub(crate) fn is_only_set_above(self, authority: Authority) -> bool {
        self.value().is_some() && self == self.above(authority)
    }

    /// Returns a copy with the value for the scope `authority` replaced, and the values of narrower
    /// scopes cleared.
    pub(crate) fn with(self, authority: Authority, value: Option<u32>) -> ScopedLimit {
        match authority {
            Authority::Cluster => ScopedLimit { cluster: value, namespace: None, topic: None },
            Authority::Namespace => ScopedLimit { namespace: value, topic: None, ..self },
            Authority::Topic => ScopedLimit { topic: value, ..self },
        }
    }
}

/// Records which kind of administrator (cluster, namespace or topic) set which value for each limit
/// of a namespace or topic. Limits that only cluster administrators have set are omitted, because
/// the accompanying [`Limits`], which holds the latest value of every limit, describes them fully.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ScopedLimits(BTreeMap<Limit, ScopedLimit>);

impl ScopedLimits {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn get(&self, limits: &Limits, limit: Limit) -> ScopedLimit {
        let of_cluster = || ScopedLimit { cluster: limits.get(limit), ..ScopedLimit::default() };
        self.0.get(&limit).copied().unwrap_or_else(of_cluster)
    }

    /// Applies `change` to the per-administrator values of one limit, and stores the resulting
    /// value in `limits`.
    pub(crate) fn update(
        &mut self,
        limits: &mut Limits,
        limit: Limit,
        change: impl FnOnce(ScopedLimit) -> ScopedLimit,
    ) {
        let scoped = change(self.get(limits, limit));
        limits.set(limit, scoped.value());
        if scoped.namespace.or(scoped.topic).is_some() {
            self.0.insert(limit, scoped);
        } else {
            self.0.remove(&limit);
        }
    }
}

/// Returns whether `value` allows more than `ceiling`. For both, 0 is no limit.
pub(crate) fn exceeds(value: u32, ceiling: u32) -> bool {
    ceiling != 0 && (value == 0 || value > ceiling)
}
