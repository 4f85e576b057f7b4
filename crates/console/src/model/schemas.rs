//! Subjects of the schema registry, and their versions.

use serde::Deserialize;

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Subject {
    pub(crate) subject: String,
    pub(crate) schema_type: String,
    pub(crate) latest_version: u32,
    pub(crate) compatibility_mode: String,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ListedVersion {
    pub(crate) version: u32,
    pub(crate) created_at: u64,
    pub(crate) created_by: String,
    pub(crate) description: String,
    pub(crate) fingerprint: String,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Version {
    pub(crate) version: u32,
    pub(crate) schema_type: String,
    pub(crate) compatibility_mode: String,
    pub(crate) definition: String,
}
