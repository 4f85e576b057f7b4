//! Test cases and samples for access control changes.

use super::*;
use crate::access::Permission;
use crate::security::{Binding, Permissions, Principal, PrincipalKind, Role, Scope};
use danube_core::name::{BindingId, PrincipalName, RoleName};

fn role(name: &str) -> RoleName {
    RoleName::parse(name).expect("well formed")
}

fn make(name: &str, permission: Permission) -> CreateRole {
    let role = Role { name: role(name), permissions: Permissions::of(&[permission]) };
    CreateRole { role, super_admins: vec![] }
}

fn bind(roles: &[&str]) -> CreateBinding {
    let principal = Principal {
        kind: PrincipalKind::User,
        name: PrincipalName::parse("ann").expect("well formed"),
    };
    let roles = roles.iter().map(|name| role(name)).collect();
    let id = BindingId::parse("anns").expect("well formed");
    CreateBinding { binding: Binding { id, principal, roles, scope: Scope::Cluster } }
}

fn unbind() -> DeleteBinding {
    DeleteBinding { binding: bind(&[]).binding.key(), super_admins: vec![] }
}

fn revoke() -> RevokeSubject {
    RevokeSubject { subject: bind(&[]).binding.principal.name, super_admins: vec![] }
}

/// Returns every change in the access control test cases, including their setup changes.
pub(super) fn every_change() -> Vec<Change> {
    let all = rows().into_iter().flat_map(|(_, before, change)| before.into_iter().chain([change]));
    all.collect()
}

pub(super) fn rows() -> Vec<Row> {
    let support = make("support", Permission::Lookup);
    let other = Permission::Consume;
    let all = make("support", Permission::ManageCluster);
    let mut nothing = support.clone();
    nothing.role.permissions = Permissions::default();
    vec![
        ("created", vec![], support.clone().into()),
        ("changed", vec![support.clone().into()], make("support", other).into()),
        ("no permission: invalid", vec![], nothing.into()),
        ("built in: precondition", vec![], make("admin", other).into()),
        (
            "last administrator: precondition",
            vec![all.into(), bind(&["support"]).into()],
            make("support", other).into(),
        ),
        ("deleted", vec![support.clone().into()], DeleteRole { role: role("support") }.into()),
        ("unknown: not_found", vec![], DeleteRole { role: role("support") }.into()),
        ("built in: precondition", vec![], DeleteRole { role: role("producer") }.into()),
        (
            "in use: precondition",
            vec![support.into(), bind(&["support"]).into()],
            DeleteRole { role: role("support") }.into(),
        ),
        ("bound", vec![], bind(&["producer", "consumer"]).into()),
        ("already bound", vec![bind(&["producer"]).into()], bind(&["producer"]).into()),
        (
            "exists with other content: already_exists",
            vec![bind(&["producer"]).into()],
            bind(&["admin"]).into(),
        ),
        ("unknown role: not_found", vec![], bind(&["support"]).into()),
        ("no role: invalid", vec![], bind(&[]).into()),
        ("deleted", vec![bind(&["producer"]).into()], unbind().into()),
        ("unknown: not_found", vec![], unbind().into()),
        ("last administrator: precondition", vec![bind(&["admin"]).into()], unbind().into()),
        ("revoked", vec![], revoke().into()),
        ("last administrator: precondition", vec![bind(&["admin"]).into()], revoke().into()),
    ]
}

pub(super) fn samples() -> Vec<Change> {
    let super_admins = vec![PrincipalName::parse("bootstrap-admin").expect("well formed")];
    vec![
        CreateRole { super_admins: super_admins.clone(), ..make("a", Permission::Consume) }.into(),
        DeleteRole { role: role("support") }.into(),
        bind(&["producer", "consumer"]).into(),
        DeleteBinding { super_admins: super_admins.clone(), ..unbind() }.into(),
        RevokeSubject { super_admins, ..revoke() }.into(),
    ]
}

pub(super) fn attach_with_token(issued_at: u64) -> AttachConsumer {
    let token =
        crate::IssuedToken { subject: revoke().subject, issued_at: Some(WallMs(issued_at)) };
    AttachConsumer { token: Some(token.into()), ..attach(1, "s", "c") }
}

#[test]
fn the_record_of_a_consumer_stands_for_renewed_tokens_until_a_revocation() {
    let [first, renewed] = [5, 20].map(attach_with_token);
    let current = renewed.token.clone().expect("set");
    let mut catalog = Catalog::default();
    let mut serves_after = |change: Change| {
        catalog.apply(&Command::new(change, WallMs(10))).expect("applied");
        let (_, topic) = catalog.topic_by_id(first.topic).expect("created");
        let recorded = topic.consumer_token(&first.subscription, &first.consumer);
        recorded.is_some_and(|recorded| catalog.stands_for(recorded, &current))
    };
    assert!(!serves_after(create("/default/t").into()));
    assert!(!serves_after(attach(1, "s", "c").into()));
    assert!(serves_after(first.clone().into()));
    assert!(!serves_after(revoke().into()));
    assert!(serves_after(renewed.into()));
}
