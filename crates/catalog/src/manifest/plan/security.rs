//! Plans changes to roles and bindings, which are replaced as a whole. The catalog rejects changes
//! that would remove the last administrator.

use super::planner::{ObjectDiff, PlannedChanges};
use super::topic::text;
use crate::Fields;
use crate::change::{CreateBinding, CreateRole, DeleteBinding};
use crate::security::{Binding, BindingKey, Permissions, Principal, Role};
use danube_core::fault::Fault;
use danube_core::name::{PrincipalName, RoleName};
use serde_json::Value;

pub(super) fn role(
    name: &RoleName,
    difference: &ObjectDiff<'_>,
    super_admins: &[PrincipalName],
) -> Result<PlannedChanges, Fault> {
    let mut planned = PlannedChanges::default();
    if !difference.changes.is_empty() {
        let permissions = Permissions::parse(&words(&difference.wanted, "permissions"))?;
        let role = Role { name: name.clone(), permissions };
        planned.changes.push(CreateRole { role, super_admins: super_admins.to_vec() }.into());
    }
    Ok(planned)
}

pub(super) fn binding(
    key: &BindingKey,
    difference: &ObjectDiff<'_>,
    super_admins: &[PrincipalName],
) -> Result<PlannedChanges, Fault> {
    let mut planned = PlannedChanges::default();
    if difference.changes.is_empty() {
        return Ok(planned);
    }
    if difference.live.is_some() {
        let super_admins = super_admins.to_vec();
        planned.changes.push(DeleteBinding { binding: key.clone(), super_admins }.into());
    }
    let roles = words(&difference.wanted, "roles");
    let binding = Binding {
        id: key.id.clone(),
        principal: Principal::parse(text(difference.wanted.get("principal")).unwrap_or_default())?,
        roles: roles.iter().map(|role| RoleName::parse(role)).collect::<Result<_, Fault>>()?,
        scope: key.scope.clone(),
    };
    planned.changes.push(CreateBinding { binding }.into());
    Ok(planned)
}

fn words(fields: &Fields, field: &str) -> Vec<String> {
    let list = fields.get(field).and_then(Value::as_array).into_iter().flatten();
    list.filter_map(|word| word.as_str().map(str::to_owned)).collect()
}
