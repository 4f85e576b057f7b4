//! Who may do what: roles, bindings, revoked subjects, and the decision that follows from them.
//!
//! A [`Role`] is a name for some permissions. A [`Binding`] gives roles to a [`Principal`]: on the whole
//! cluster, on a namespace, or on the topics of a pattern. Which permission a call needs is in
//! [`access`](crate::access); who a caller is has been found out before.
//!
//! Law: what no binding allows is denied, and no change takes away the last administrator.

mod binding;
mod creator;
mod permissions;
mod role;
#[cfg(test)]
mod tests;

pub use binding::{Binding, BindingKey, Place, Principal, PrincipalKind, Scope, Target};
pub use creator::Creator;
pub use permissions::Permissions;
pub use role::{BUILT_IN_ROLES, Role};

use crate::access::Permission;
use crate::index::Index;
use crate::{Catalog, Map};
use danube_core::fault::Fault;
use danube_core::ids::WallMs;
use danube_core::name::{PrincipalName, RoleName, TopicName};
use serde::{Deserialize, Serialize};

/// Roles that somebody made.
pub const ROLES_MAX: usize = 1_000;
/// Bindings in all.
pub const BINDINGS_MAX: usize = 10_000;
/// Roles of one binding.
pub const BINDING_ROLES_MAX: usize = 32;
/// Subjects whose tokens are refused.
pub const REVOKED_MAX: usize = 10_000;

/// One requirement of a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Requirement {
    /// A permission in a place.
    Permission(Permission, Place),
    /// [Access](Catalog::may_use_subject) to a schema subject.
    Subject(String),
}

/// What somebody wants to do. Who may do something with a topic may do it with its dead letters, but for
/// making some up.
struct Wish<'a> {
    permission: Permission,
    target: Target<'a>,
    /// Whose dead letters the topic has.
    source: Option<TopicName>,
}

impl<'a> Wish<'a> {
    fn new(permission: Permission, target: Target<'a>) -> Wish<'a> {
        let source = match target {
            Target::Topic(topic) if permission != Permission::Produce => {
                topic.source_of_dead_letters()
            }
            _ => None,
        };
        Wish { permission, target, source }
    }

    fn is_met_by(&self, scope: &Scope, permissions: Permissions) -> bool {
        permissions.has(self.permission)
            && (scope.covers(self.target)
                || self.source.as_ref().is_some_and(|source| scope.covers(Target::Topic(source))))
    }
}

/// The part of the catalog that says who may do what.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub(crate) struct Security {
    roles: Map<RoleName, Permissions>,
    bindings: Map<BindingKey, Binding>,
    revoked: Map<PrincipalName, WallMs>,
    /// How often any of this changed.
    changes: u64,
    /// What each binding allows, by principal. This and the next two are derived from `roles` and
    /// `bindings`, and are updated one binding at a time.
    grants: Index<Principal, BindingKey, Permissions>,
    /// The bindings that give each role.
    role_uses: Index<RoleName, BindingKey>,
    /// The bindings that give `ManageCluster` on the cluster, and to whom.
    administrators: Map<BindingKey, PrincipalName>,
}

/// How it is kept.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Stored {
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    roles: Map<RoleName, Permissions>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    bindings: Vec<Binding>,
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    revoked: Map<PrincipalName, WallMs>,
    changes: u64,
}

impl From<Stored> for Security {
    fn from(stored: Stored) -> Security {
        let Stored { roles, bindings, revoked, changes } = stored;
        let mut security = Security { roles, revoked, changes, ..Security::default() };
        bindings.iter().for_each(|binding| security.insert_binding(binding));
        security
    }
}

impl From<Security> for Stored {
    fn from(security: Security) -> Stored {
        let Security { roles, bindings, revoked, changes, .. } = security;
        Stored { roles, bindings: bindings.values().cloned().collect(), revoked, changes }
    }
}

impl Security {
    pub(crate) fn is_empty(&self) -> bool {
        self.changes == 0
    }

    /// What `role` allows: one that the product brings, or one that somebody made.
    fn permissions_of(&self, role: &RoleName) -> Option<Permissions> {
        Role::built_in(role).or_else(|| self.roles.get(role).copied())
    }

    fn permissions_by(&self, binding: &Binding) -> Permissions {
        let of_roles = binding.roles.iter().filter_map(|role| self.permissions_of(role));
        of_roles.fold(Permissions::default(), Permissions::or)
    }

    /// Adds a binding and what is derived from it.
    fn insert_binding(&mut self, binding: &Binding) {
        let key = binding.key();
        self.bindings.insert_mut(key.clone(), binding.clone());
        for role in &binding.roles {
            self.role_uses.insert(role.clone(), key.clone(), ());
        }
        self.update_grant(binding);
    }

    fn update_grant(&mut self, binding: &Binding) {
        let (key, permissions) = (binding.key(), self.permissions_by(binding));
        if binding.scope == Scope::Cluster && permissions.has(Permission::ManageCluster) {
            self.administrators.insert_mut(key.clone(), binding.principal.name.clone());
        } else {
            self.administrators.remove_mut(&key);
        }
        self.grants.insert(binding.principal.clone(), key, permissions);
    }

    fn has_administrator(&self, super_admins: &[PrincipalName]) -> bool {
        let mut names = super_admins.iter().chain(self.administrators.values());
        names.any(|name| !self.revoked.contains_key(name))
    }
}

impl Catalog {
    pub(crate) fn scopes(&self, who: &Principal) -> impl Iterator<Item = &Scope> {
        self.security.grants.entries(who).map(|(key, _)| &key.scope)
    }

    /// Whether a binding allows `who` to do what needs `permission` on `target`.
    pub fn allows(&self, who: &Principal, permission: Permission, target: Target<'_>) -> bool {
        // Subjects belong to no namespace, and a client needs those of the messages that it reads.
        if let (Permission::Lookup, Target::Subject(subject)) = (permission, target) {
            return self.allows_somewhere(who, permission)
                && self.may_use_subject(who, subject.as_str());
        }
        let wish = Wish::new(permission, target);
        let mut grants = self.security.grants.entries(who);
        grants.any(|(key, permissions)| wish.is_met_by(&key.scope, *permissions))
    }

    /// The bindings for which [`allows`](Catalog::allows) says yes; none where it says no.
    pub fn explain<'a>(
        &'a self,
        who: &'a Principal,
        permission: Permission,
        target: Target<'a>,
    ) -> impl Iterator<Item = &'a Binding> {
        let wish = Wish::new(permission, target);
        let own = self.bindings().filter(move |binding| binding.principal == *who);
        own.filter(move |binding| wish.is_met_by(&binding.scope, self.permissions_by(binding)))
    }

    /// What a binding allows there.
    pub fn permissions_by(&self, binding: &Binding) -> Permissions {
        self.security.permissions_by(binding)
    }

    /// Whether a binding allows `who` to do that with anything at all.
    pub fn allows_somewhere(&self, who: &Principal, permission: Permission) -> bool {
        self.security.grants.entries(who).any(|(_, permissions)| permissions.has(permission))
    }

    /// Whether a token of `subject` is refused; one that does not say when it was issued is, whenever
    /// its subject was revoked.
    pub fn is_revoked(&self, subject: &PrincipalName, issued_at: Option<WallMs>) -> bool {
        let revoked_at = self.security.revoked.get(subject);
        revoked_at.is_some_and(|revoked| issued_at.is_none_or(|issued| issued <= *revoked))
    }

    /// All roles: first those that the product brings, then by name.
    pub fn roles(&self) -> impl Iterator<Item = Role> {
        let made = self.security.roles.iter();
        let made = made.map(|(name, permissions)| Role::new(name.clone(), *permissions));
        Role::all_built_in().chain(made)
    }

    /// The role called `name`.
    pub fn role(&self, name: &RoleName) -> Option<Role> {
        self.security.permissions_of(name).map(|permissions| Role::new(name.clone(), permissions))
    }

    /// All bindings, the wider scopes first.
    pub fn bindings(&self) -> impl Iterator<Item = &Binding> {
        self.security.bindings.values()
    }

    /// The binding `key`.
    pub fn binding(&self, key: &BindingKey) -> Option<&Binding> {
        self.security.bindings.get(key)
    }

    /// Subjects whose tokens are refused, and those issued until when.
    pub fn revoked(&self) -> impl Iterator<Item = (&PrincipalName, WallMs)> {
        self.security.revoked.iter().map(|(subject, at)| (subject, *at))
    }

    /// Rises with each change of who may do what; who was let in before looks again then.
    pub fn security_changes(&self) -> u64 {
        self.security.changes
    }

    /// Changes who may do what, unless nobody could change it again afterwards. `super_admins` are those
    /// whom the brokers' own configuration allows everything.
    pub(crate) fn secure<T>(
        &mut self,
        super_admins: &[PrincipalName],
        change: impl FnOnce(&mut Security) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        let had_one = self.security.has_administrator(super_admins);
        let done = change(&mut self.security)?;
        self.security.changes += 1;
        if had_one && !self.security.has_administrator(super_admins) {
            return Err(Fault::precondition(
                "nobody would be left who may manage the cluster; first bind a role with \
                 `ManageCluster`, such as `admin`, to somebody else at scope `cluster`",
            ));
        }
        Ok(done)
    }
}

/// What the changes are made of.
impl Security {
    pub(crate) fn set_role(&mut self, role: &Role) -> Result<(), Fault> {
        let Role { name, permissions, .. } = role;
        if Role::built_in(name).is_some() {
            return Err(Fault::precondition(format!(
                "role `{name}` is one that Danube brings, and stays as it is; choose another name"
            )));
        }
        if *permissions == Permissions::default() {
            return Err(Fault::invalid(format!("role `{name}` allows nothing; name a permission")));
        }
        if !self.roles.contains_key(name) && self.roles.size() >= ROLES_MAX {
            return Err(Fault::exhausted(format!(
                "role `{name}` cannot be made: there are {ROLES_MAX}; delete one that nobody has"
            )));
        }
        self.roles.insert_mut(name.clone(), *permissions);
        let uses = self.role_uses.entries(name);
        let bindings: Vec<Binding> =
            uses.filter_map(|(key, ())| self.bindings.get(key).cloned()).collect();
        bindings.iter().for_each(|binding| self.update_grant(binding));
        Ok(())
    }

    pub(crate) fn remove_role(&mut self, name: &RoleName) -> Result<(), Fault> {
        if Role::built_in(name).is_some() {
            return Err(Fault::precondition(format!(
                "role `{name}` is one that Danube brings, and stays"
            )));
        }
        if let Some((binding, ())) = self.role_uses.entries(name).next() {
            return Err(Fault::precondition(format!(
                "role `{name}` is given by binding `{}` ({}); delete that first",
                binding.id, binding.scope
            )));
        }
        match self.roles.remove_mut(name) {
            true => Ok(()),
            false => Err(Fault::not_found(format!(
                "role `{name}` does not exist; `danube ctl security roles list` shows those that do"
            ))),
        }
    }

    pub(crate) fn bind(&mut self, binding: &Binding) -> Result<(), Fault> {
        let key = binding.key();
        if let Some(unknown) = binding.roles.iter().find(|role| self.permissions_of(role).is_none())
        {
            return Err(Fault::not_found(format!(
                "role `{unknown}` does not exist; `danube ctl security roles list` shows those that do"
            )));
        }
        if binding.roles.is_empty() {
            return Err(Fault::invalid(format!(
                "binding `{}` gives no role; name at least one",
                binding.id
            )));
        }
        if binding.roles.len() > BINDING_ROLES_MAX {
            return Err(Fault::invalid(format!(
                "binding `{}` gives more than {BINDING_ROLES_MAX} roles; make one with all their \
                 permissions",
                binding.id
            )));
        }
        match self.bindings.get(&key) {
            Some(known) if known != binding => Err(Fault::already_exists(format!(
                "binding `{}` exists ({}) and gives `{}` other roles; delete it first, or choose \
                 another id",
                binding.id, binding.scope, known.principal
            ))),
            None if self.bindings.size() >= BINDINGS_MAX => Err(Fault::exhausted(format!(
                "binding `{}` cannot be made: there are {BINDINGS_MAX}; one for a pattern, `/a/**`, \
                 covers many topics",
                binding.id
            ))),
            _ => {
                self.insert_binding(binding);
                Ok(())
            }
        }
    }

    pub(crate) fn unbind(&mut self, key: &BindingKey) -> Result<(), Fault> {
        let binding = self.bindings.get(key).cloned().ok_or_else(|| {
            Fault::not_found(format!(
                "binding `{}` does not exist ({}); `danube ctl security bindings list` shows those \
                 that do",
                key.id, key.scope
            ))
        })?;
        self.bindings.remove_mut(key);
        self.grants.remove(&binding.principal, key);
        self.administrators.remove_mut(key);
        binding.roles.iter().for_each(|role| self.role_uses.remove(role, key));
        Ok(())
    }

    pub(crate) fn revoke(&mut self, subject: &PrincipalName, at: WallMs) -> Result<(), Fault> {
        if !self.revoked.contains_key(subject) && self.revoked.size() >= REVOKED_MAX {
            return Err(Fault::exhausted(format!(
                "`{subject}` cannot be revoked: {REVOKED_MAX} subjects are; start the brokers with \
                 another token secret, which ends all tokens at once"
            )));
        }
        self.revoked.insert_mut(subject.clone(), at);
        Ok(())
    }
}
