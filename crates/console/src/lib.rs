//! The web console: server-rendered pages, embedded in the binary, that work without JavaScript.
//!
//! Everything that the console shows or changes is an operation of [`danube_ops`], run with the
//! user's credentials and authorized by the broker. The console does no work while no page is open.
//! Message content and names are always escaped, and changes happen only through forms that pass
//! the CSRF check.
//!
//! The modules are layered: shared state and HTML helpers at the bottom, then `pages`, then form
//! submission, live updates and sign-in, and the router (`server`) on top.

mod access;
mod admin;
mod assets;
mod broker_names;
mod chart;
mod cookies;
mod display;
mod fair_queue;
mod form;
mod held_secrets;
mod layout;
mod links;
mod live;
mod model;
mod outcome;
mod pages;
mod payload;
mod problem;
mod request;
mod sanitize;
mod server;
mod sign_in;
mod state;
mod submit;
mod task_ids;
#[cfg(test)]
mod tests;
mod viewers;

pub use access::Access;
pub use server::{Console, Options};
pub use viewers::ViewerLimit;

#[cfg(test)]
use test_limit as _;
