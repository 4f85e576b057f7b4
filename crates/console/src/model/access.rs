//! Identities, roles and bindings.

use serde::Deserialize;

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Identity {
    pub(crate) principal: Option<String>,
    pub(crate) may_do_everything: bool,
    pub(crate) grants: Vec<Grant>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Grant {
    pub(crate) scope: String,
    pub(crate) resource: String,
    pub(crate) permissions: Vec<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Role {
    pub(crate) name: String,
    pub(crate) permissions: Vec<String>,
    pub(crate) system: bool,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Binding {
    pub(crate) id: String,
    pub(crate) principal_type: String,
    pub(crate) principal_name: String,
    pub(crate) role_names: Vec<String>,
    pub(crate) scope: String,
    pub(crate) resource_name: String,
}
