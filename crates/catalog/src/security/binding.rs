//! Principals, scopes, and the role bindings that grant roles to a principal within a scope.

use danube_core::fault::Fault;
use danube_core::name::{BindingId, NamespaceName, PrincipalName, RoleName, TopicName};
use danube_core::pattern::TopicPattern;
use danube_core::schema::SubjectName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;

/// Whether a principal is a person or a program.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PrincipalKind {
    User,
    ServiceAccount,
}

impl PrincipalKind {
    pub const ALL: [PrincipalKind; 2] = [PrincipalKind::User, PrincipalKind::ServiceAccount];

    /// Returns the kind's name as used in tokens, commands and RPCs.
    pub fn as_str(self) -> &'static str {
        match self {
            PrincipalKind::User => "user",
            PrincipalKind::ServiceAccount => "service_account",
        }
    }

    /// Parses `user` or `service_account`. There is deliberately no kind for brokers, so that a
    /// caller cannot claim to be one by name.
    ///
    /// # Errors
    /// [`Invalid`](crate::FaultKind::Invalid), listing the valid names.
    pub fn parse(text: &str) -> Result<PrincipalKind, Fault> {
        PrincipalKind::ALL.into_iter().find(|kind| kind.as_str() == text).ok_or_else(|| {
            Fault::invalid(format!(
                "unknown principal kind `{}`; use `user` or `service_account`",
                text.escape_debug()
            ))
        })
    }
}

/// The identity of a caller: a named user or service account.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Principal {
    pub kind: PrincipalKind,
    pub name: PrincipalName,
}

impl Principal {
    /// Parses a principal in its display form, such as `user:ann`.
    ///
    /// # Errors
    /// [`Invalid`](crate::FaultKind::Invalid), describing the expected form.
    pub fn parse(text: &str) -> Result<Principal, Fault> {
        let (kind, name) = text.split_once(':').ok_or_else(|| {
            Fault::invalid(format!(
                "principal `{}` has no kind; write `user:NAME` or `service_account:NAME`",
                text.escape_debug()
            ))
        })?;
        Ok(Principal { kind: PrincipalKind::parse(kind)?, name: PrincipalName::parse(name)? })
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.kind.as_str(), self.name)
    }
}

/// The resources to which a role binding applies. Wider scopes sort first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Scope {
    /// Every resource in the cluster.
    Cluster,
    /// One namespace and all its topics.
    Namespace(NamespaceName),
    /// The topics that match a pattern, and their partitions.
    Topic(TopicPattern),
}

/// The resource that a request acts on, for authorization.
#[derive(Debug, Clone, Copy)]
pub enum Target<'a> {
    Cluster,
    Namespace(&'a NamespaceName),
    /// A topic or topic partition.
    Topic(&'a TopicName),
    /// A schema subject. Subjects belong to no namespace.
    Subject(&'a SubjectName),
}

/// An owned form of [`Target`] that can be parsed from user input: the cluster, a namespace or a
/// topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OwnedTarget {
    /// The whole cluster, written as an empty string.
    Cluster,
    /// A namespace, written like `agents`.
    Namespace(NamespaceName),
    /// A topic, written like `/agents/tasks`.
    Topic(TopicName),
}

impl OwnedTarget {
    /// Parses an empty string as the cluster, a single segment as a namespace, and a longer path as
    /// a topic.
    ///
    /// # Errors
    /// [`Invalid`](crate::FaultKind::Invalid) if the namespace or topic name is malformed.
    pub fn parse(text: &str) -> Result<OwnedTarget, Fault> {
        let bare = text.strip_prefix('/').unwrap_or(text);
        match (bare.is_empty(), bare.contains('/')) {
            (true, _) => Ok(OwnedTarget::Cluster),
            (_, false) => NamespaceName::parse(bare).map(OwnedTarget::Namespace),
            (_, true) => TopicName::parse(&format!("/{bare}")).map(OwnedTarget::Topic),
        }
    }

    /// Borrows this value as a [`Target`] for an authorization check.
    pub fn target(&self) -> Target<'_> {
        match self {
            OwnedTarget::Cluster => Target::Cluster,
            OwnedTarget::Namespace(name) => Target::Namespace(name),
            OwnedTarget::Topic(name) => Target::Topic(name),
        }
    }
}

impl Scope {
    /// Parses a scope from its API form: a kind (`cluster`, `namespace` or `topic`) and a resource
    /// name.
    ///
    /// # Errors
    /// [`Invalid`](crate::FaultKind::Invalid), describing the expected form.
    pub fn parse(kind: &str, resource: &str) -> Result<Scope, Fault> {
        match kind {
            "cluster" if resource.is_empty() => Ok(Scope::Cluster),
            "cluster" => Err(Fault::invalid(format!(
                "scope `cluster` takes no resource, but `{}` was given",
                resource.escape_debug()
            ))),
            "namespace" if resource.is_empty() => {
                Err(Fault::invalid("scope `namespace` needs a resource: the name of a namespace"))
            }
            "topic" if resource.is_empty() => Err(Fault::invalid(
                "scope `topic` needs a resource: `/agents/tasks`, or `/agents/**` for all \
                 topics in a namespace",
            )),
            "namespace" => NamespaceName::parse(resource).map(Scope::Namespace),
            "topic" => TopicPattern::parse(resource).map(Scope::Topic),
            _ => Err(Fault::invalid(format!(
                "unknown scope `{}`; use `cluster`, `namespace` or `topic`",
                kind.escape_debug()
            ))),
        }
    }

    /// Returns the scope's kind in the form that [`Scope::parse`] accepts.
    pub fn kind(&self) -> &'static str {
        match self {
            Scope::Cluster => "cluster",
            Scope::Namespace(_) => "namespace",
            Scope::Topic(_) => "topic",
        }
    }

    /// Returns the scope's namespace or topic pattern; empty for the cluster scope.
    pub fn resource(&self) -> &str {
        match self {
            Scope::Cluster => "",
            Scope::Namespace(name) => name.as_str(),
            Scope::Topic(pattern) => pattern.as_str(),
        }
    }

    /// Returns whether a role binding with this scope applies to `target`.
    pub fn covers(&self, target: Target<'_>) -> bool {
        match (self, target) {
            (Scope::Cluster, _) => true,
            (Scope::Namespace(own), Target::Namespace(name)) => own == name,
            (Scope::Namespace(own), Target::Topic(topic)) => *own == topic.namespace(),
            (Scope::Topic(pattern), Target::Topic(topic)) => pattern.matches(&topic.base()),
            (Scope::Namespace(_) | Scope::Topic(_), _) => false,
        }
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Scope::Cluster => f.write_str("cluster"),
            scope => write!(f, "{} `{}`", scope.kind(), scope.resource()),
        }
    }
}

/// A grant of roles to a principal within a scope.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Binding {
    /// The binding's name, unique within its scope.
    pub id: BindingId,
    pub principal: Principal,
    pub roles: BTreeSet<RoleName>,
    pub scope: Scope,
}

impl fmt::Display for Binding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let roles: Vec<&str> = self.roles.iter().map(RoleName::as_str).collect();
        write!(f, "binding `{}`: {} for `{}`", self.key(), roles.join(", "), self.principal)
    }
}

impl Binding {
    pub fn key(&self) -> BindingKey {
        BindingKey { scope: self.scope.clone(), id: self.id.clone() }
    }
}

/// The unique key of a role binding: its scope and its ID within that scope.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BindingKey {
    pub scope: Scope,
    pub id: BindingId,
}

impl BindingKey {
    /// Parses a binding key in its display form: `cluster:ID`, `namespace:NAME:ID` or
    /// `topic:PATTERN:ID`.
    ///
    /// # Errors
    /// [`Invalid`](crate::FaultKind::Invalid) if the scope or the ID is malformed.
    pub fn parse(text: &str) -> Result<BindingKey, Fault> {
        let (kind, rest) = text.split_once(':').unwrap_or((text, ""));
        let (resource, id) = match kind {
            "cluster" => ("", rest),
            _ => rest.split_once(':').unwrap_or((rest, "")),
        };
        Ok(BindingKey { scope: Scope::parse(kind, resource)?, id: BindingId::parse(id)? })
    }
}

impl fmt::Display for BindingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.scope {
            Scope::Cluster => write!(f, "cluster:{}", self.id),
            scope => write!(f, "{}:{}:{}", scope.kind(), scope.resource(), self.id),
        }
    }
}
