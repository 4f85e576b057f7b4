//! The JSON bodies of the HTTP API. Their doc comments become the OpenAPI descriptions.
//!
//! Requests refuse unknown fields, so that a misspelt option is not ignored.

pub(super) mod error;
pub(super) mod messages;
pub(super) mod output;
pub(super) mod payload;
pub(super) mod settle;
pub(super) mod steps;
pub(super) mod tasks;
