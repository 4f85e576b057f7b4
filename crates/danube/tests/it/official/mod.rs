//! Compatibility with the commands, manifests, RPCs and MCP tools in the upstream documentation.
//! Each module has a table of examples that it runs against the binary.

mod commands;
mod manifests;
mod rpcs;
mod tools;
