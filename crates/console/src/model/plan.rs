//! The changes that applying a manifest would make.

use serde::Deserialize;
use serde_json::Value;

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Plan {
    pub(crate) owner: String,
    pub(crate) refused: bool,
    pub(crate) summary: Summary,
    pub(crate) items: Vec<PlanItem>,
    pub(crate) undeclared: Vec<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Summary {
    pub(crate) create: u64,
    pub(crate) update: u64,
    pub(crate) unchanged: u64,
    pub(crate) prune: u64,
    pub(crate) conflict: u64,
    pub(crate) blocked: u64,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct PlanItem {
    pub(crate) action: String,
    pub(crate) kind: String,
    pub(crate) name: String,
    pub(crate) at: Option<String>,
    pub(crate) fields: Vec<Field>,
    pub(crate) why: Option<String>,
    pub(crate) warnings: Vec<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Field {
    pub(crate) field: String,
    #[serde(default)]
    pub(crate) old: Option<Value>,
    #[serde(default)]
    pub(crate) new: Option<Value>,
}
