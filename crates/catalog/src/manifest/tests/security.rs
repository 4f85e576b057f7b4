//! Tests of roles and role bindings in manifests.

use super::*;
use crate::access::Permission;
use crate::change::{CreateBinding, RevokeSubject};
use crate::security::{Binding, BindingKey, OwnedTarget, Principal};
use danube_core::name::{PrincipalName, RoleName};

const ACCESS: &str = "roles:
  - name: support
    permissions: [Lookup, ReadPayload]
bindings:
  - {id: root, principal: user:ann, roles: [admin], scope: cluster}
  - {id: helpdesk, principal: user:bob, roles: [support], scope: topic, resource: /agents/**}
";

fn may(catalog: &Catalog, who: &str, permission: Permission, on: &str) -> bool {
    let who = Principal::parse(who).expect("well formed");
    let resource = OwnedTarget::parse(on).expect("well formed");
    catalog.allows(&who, permission, resource.target())
}

#[test]
fn roles_and_bindings_are_declared_changed_exported_and_pruned_like_topics() {
    let mut catalog = Catalog::default();
    let plan = apply(&mut catalog, ACCESS, &PlanOptions::default());
    expect![[r#"
        create role `support`
          permissions: - -> ["Lookup","ReadPayload"]
        create binding `cluster:root`
          principal: - -> "user:ann"
          roles: - -> ["admin"]
        create binding `topic:/agents/**:helpdesk`
          principal: - -> "user:bob"
          roles: - -> ["support"]
    "#]]
    .assert_eq(&render(&plan));
    assert!(may(&catalog, "user:bob", Permission::ReadPayload, "/agents/x"));
    assert!(!apply(&mut catalog, ACCESS, &PlanOptions::default()).has_changes());
    let exported = export(&catalog, &BTreeSet::new(), "apply");
    assert!(!apply(&mut catalog, &exported, &PlanOptions::default()).has_changes(), "{exported}");

    let more =
        ACCESS.replace("[support]", "[support, producer]").replace("Payload]", "Payload, Consume]");
    let plan = apply(&mut catalog, &more, &PlanOptions::default());
    expect![[r#"
        update role `support`
          permissions: ["Lookup","ReadPayload"] -> ["Lookup","Consume","ReadPayload"]
        unchanged binding `cluster:root`
        update binding `topic:/agents/**:helpdesk`
          roles: ["support"] -> ["producer","support"]
    "#]]
    .assert_eq(&render(&plan));
    assert!(may(&catalog, "user:bob", Permission::Consume, "/agents/x"));
    assert!(may(&catalog, "user:bob", Permission::Produce, "/agents/x"));

    let prune = PlanOptions { prune: true, ..PlanOptions::default() };
    let without_bob = &ACCESS[..ACCESS.find("  - {id: helpdesk").expect("it exists")];
    let without_bob = without_bob.replace("support", "help");
    expect![[r#"
        create role `help`
          permissions: - -> ["Lookup","ReadPayload"]
        unchanged binding `cluster:root`
        prune binding `topic:/agents/**:helpdesk`
        prune role `support`
        unchanged namespace `default`
          warning: it is built in and is not deleted
    "#]]
    .assert_eq(&render(&apply(&mut catalog, &without_bob, &prune)));
    assert!(!may(&catalog, "user:bob", Permission::Lookup, "/agents/x"));
}

#[test]
fn a_manifest_cannot_remove_the_last_administrator() {
    let mut catalog = Catalog::default();
    apply(&mut catalog, ACCESS, &PlanOptions::default());
    let prune = PlanOptions { prune: true, ..PlanOptions::default() };
    let plan = plan_of(&catalog, "topics: []", &prune);
    assert!(
        plan.is_refused() && render(&plan).contains("without an administrator"),
        "{}",
        render(&plan)
    );
    let less = ACCESS.replace("[admin]", "[producer]");
    assert!(plan_of(&catalog, &less, &PlanOptions::default()).is_refused());
    // A super admin in the broker configuration counts as an administrator.
    let root = PrincipalName::parse("root").expect("well formed");
    let prune = PlanOptions { super_admins: vec![root], ..prune };
    apply(&mut catalog, "topics: []", &prune);
    assert_eq!(catalog.bindings().count(), 0);
}

#[test]
fn a_manually_created_binding_is_reported_as_drift() {
    let mut catalog = Catalog::default();
    apply(&mut catalog, ACCESS, &PlanOptions::default());
    let key = BindingKey::parse("cluster:mine").expect("well formed");
    let binding = Binding {
        id: key.id,
        principal: Principal::parse("user:eve").expect("well formed"),
        roles: [RoleName::parse("admin").expect("well formed")].into(),
        scope: key.scope,
    };
    apply_change(&mut catalog, CreateBinding { binding });
    let subject = PrincipalName::parse("bob").expect("well formed");
    apply_change(&mut catalog, RevokeSubject { subject, super_admins: vec![] });
    let drift = drift(&catalog, None);
    let reported: Vec<String> =
        drift.iter().map(|entry| format!("{} {:?}", entry.object, entry.how)).collect();
    assert_eq!(reported, ["binding `cluster:mine` Unmanaged"]);
    assert_eq!(drift[0].last.as_ref().expect("the trail has it").by, "bob from 10.0.0.7");
    let trail: Vec<String> = catalog.trail().map(|line| line.object.to_string()).collect();
    assert_eq!(trail, ["binding `cluster:mine`", "tokens `bob`"]);
    assert_eq!(Catalog::decode(&catalog.encode()), Ok(catalog));
}

#[test]
fn invalid_roles_and_bindings_are_reported_with_their_locations() {
    check_problems(
        "roles:
  - {name: support, permissions: [Look]}
bindings:
  - {id: a, principal: ann, roles: [admin], scope: cluster}
  - {id: b, principal: user:ann, roles: [admin], scope: topic}
  - {id: c, principal: user:ann, roles: [admin]}
",
        expect![[r#"
            m.yml:2: role `support`: unknown permission `Look`; expected one of Lookup, Produce, Consume, Replicate, ReadPayload, ManageNamespace, ManageTopic, ManageSchema, ManageBroker, ManageCluster
            m.yml:4: binding `a`: `principal`: principal `ann` has no kind; write `user:NAME` or `service_account:NAME`
            m.yml:5: binding `b`: scope `topic` needs a resource: `/agents/tasks`, or `/agents/**` for all topics in a namespace
            m.yml:6: binding `c`: the entry has no `scope`"#]],
    );
}
