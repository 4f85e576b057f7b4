//! Operations on authentication tokens. Commands that use the broker's signing secret directly
//! exist only in the CLI and are not defined here, so that MCP clients and the console never see
//! the secret.

mod issue;
mod revoke;

pub use issue::Issue;
pub use revoke::Revoke;
