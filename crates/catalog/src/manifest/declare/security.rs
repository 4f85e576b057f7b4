//! Parses the roles and bindings of a manifest.

use super::parser::{MapEntries, Parser};
use super::scalar_text;
use crate::manifest::node::Node;
use crate::security::{BindingKey, Permissions, Principal, Scope};
use crate::{Fields, ObjectKey};
use danube_core::choice;
use danube_core::fault::Fault;
use danube_core::name::{BindingId, RoleName};
use serde_json::json;
use std::collections::BTreeSet;

impl<'a> Parser<'a> {
    pub(super) fn role(&mut self, node: &'a Node) {
        let Some(mut keys) = self.keys(node, "role", &["name", "permissions"]) else { return };
        let Some(name) = self.required(&keys, "name", RoleName::parse) else { return };
        keys.entry = format!("role `{name}`");
        let permissions = self.words(&keys, "permissions");
        let Some(permissions) = self.read(&keys, Permissions::parse(&permissions)) else { return };
        let fields = Fields::from([("permissions".to_owned(), json!(permissions))]);
        self.declare(ObjectKey::Role(name), &node.at, fields);
    }

    pub(super) fn binding(&mut self, node: &'a Node) {
        const KEYS: [&str; 5] = ["id", "principal", "roles", "scope", "resource"];
        let Some(mut keys) = self.keys(node, "binding", &KEYS) else { return };
        let Some(id) = self.required(&keys, "id", BindingId::parse) else { return };
        keys.entry = format!("binding `{id}`");
        let principal = self.required(&keys, "principal", Principal::parse);
        let kind = self.required(&keys, "scope", |text| Ok(text.to_owned()));
        let resource = self.optional(&keys, "resource", |text| Ok(text.to_owned()));
        let roles = self.words(&keys, "roles");
        let roles: Result<BTreeSet<RoleName>, Fault> =
            roles.iter().map(|role| RoleName::parse(role)).collect();
        let roles = self.read(&keys, roles);
        let (Some(principal), Some(kind), Some(roles)) = (principal, kind, roles) else { return };
        let kind = choice::canonical(&kind, &["cluster", "namespace", "topic"]);
        let scope = Scope::parse(kind, &resource.unwrap_or_default());
        let Some(scope) = self.read(&keys, scope) else { return };
        let fields = Fields::from([
            ("principal".to_owned(), json!(principal.to_string())),
            ("roles".to_owned(), json!(roles)),
        ]);
        self.declare(ObjectKey::Binding(BindingKey { scope, id }), &node.at, fields);
    }

    fn words(&mut self, keys: &MapEntries<'a>, name: &str) -> Vec<String> {
        self.list(keys, name).iter().filter_map(scalar_text).map(str::to_owned).collect()
    }

    /// Returns the parsed value, or reports the error as a manifest problem.
    fn read<T>(&mut self, keys: &MapEntries<'a>, read: Result<T, Fault>) -> Option<T> {
        read.map_err(|fault| self.report_at(keys.at, &keys.entry, fault.message)).ok()
    }
}
