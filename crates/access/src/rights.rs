//! Converts roles and role bindings between their protobuf and catalog forms.

use danube_catalog::security::{
    BINDING_ROLES_MAX, Binding, BindingKey, Permissions, Principal, PrincipalKind, Role, Scope,
};
use danube_core::Fault;
use danube_core::name::{BindingId, PrincipalName, RoleName};
use danube_wire::proto::danube_admin as proto;

pub fn role(definition: Option<&proto::RoleDefinition>) -> Result<Role, Fault> {
    let definition = definition.ok_or_else(|| Fault::invalid("the request has no role"))?;
    let permissions = Permissions::parse(&definition.permissions)?;
    Ok(Role { name: RoleName::parse(&definition.name)?, permissions })
}

pub fn role_definition(role: &Role) -> proto::RoleDefinition {
    proto::RoleDefinition {
        name: role.name.to_string(),
        permissions: role.permissions.into(),
        system: role.is_built_in(),
    }
}

/// Parses the scope and id that identify a role binding.
pub fn key(scope: &str, resource: &str, id: &str) -> Result<BindingKey, Fault> {
    Ok(BindingKey { scope: Scope::parse(scope, resource)?, id: BindingId::parse(id)? })
}

pub fn principal(kind: &str, name: &str) -> Result<Principal, Fault> {
    Ok(Principal { kind: PrincipalKind::parse(kind)?, name: PrincipalName::parse(name)? })
}

pub fn binding(definition: Option<&proto::BindingDefinition>) -> Result<Binding, Fault> {
    let definition = definition.ok_or_else(|| Fault::invalid("the request has no binding"))?;
    let BindingKey { scope, id } =
        key(&definition.scope, &definition.resource_name, &definition.id)?;
    // One role over the limit is enough for validation to reject the binding.
    let roles = definition.role_names.iter().take(BINDING_ROLES_MAX + 1);
    Ok(Binding {
        id,
        principal: principal(&definition.principal_type, &definition.principal_name)?,
        roles: roles.map(|name| RoleName::parse(name)).collect::<Result<_, Fault>>()?,
        scope,
    })
}

pub fn binding_definition(binding: &Binding) -> proto::BindingDefinition {
    proto::BindingDefinition {
        id: binding.id.to_string(),
        principal_type: binding.principal.kind.as_str().to_owned(),
        principal_name: binding.principal.name.to_string(),
        role_names: binding.roles.iter().map(ToString::to_string).collect(),
        scope: binding.scope.kind().to_owned(),
        resource_name: binding.scope.resource().to_owned(),
    }
}
