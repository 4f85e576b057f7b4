//! The network protocols and the stored message encoding.
//!
//! - [`proto`]: the code generated from the `.proto` files.
//! - [`record`]: the format in which the log stores a message.
//! - [`delivery`] and [`stream`]: encoders that send stored messages without decoding them, for the
//!   compatible API and the native protocol.
//! - [`peer`]: RPCs between brokers.
//! - [`status`]: the mapping between errors and gRPC status codes.
//! - [`connect`]: client connections to a broker.
//!
//! Invariant: the packages `danube`, `danube_schema` and `danube_admin` match those of the upstream
//! Danube project exactly, because its published clients are built from them. Upstream additions
//! are adopted with their names and numbers; extensions go into `danube.control.v1` and the other
//! versioned packages. A golden test pins every field number and method path.

#[doc(hidden)]
pub mod brokers;
mod cancellation;
pub mod connect;
pub mod convert;
pub mod delivery;
mod depth;
mod figures;
pub mod limit;
pub mod peer;
pub mod process;
pub mod proto;
mod protobuf;
pub mod receipt;
pub mod record;
pub mod retry_options;
pub mod session;
pub mod status;
pub mod stream;
mod stream_body;
pub mod task_event;
pub mod task_log;
pub mod task_retry;
mod task_state;
pub mod trace_context;
pub mod unary;

#[cfg(test)]
use test_limit as _;

#[cfg(test)]
mod tests {
    use expect_test::expect_file;

    /// Pins every method path, field number and type of the protobuf API. A difference in `danube`,
    /// `danube_schema` or `danube_admin` breaks upstream clients, so fix the `.proto` file instead
    /// of `contract.txt`. The other packages must still serve the previous release's clients.
    #[test]
    fn the_contract_is_pinned() {
        let contract = include_str!(concat!(env!("OUT_DIR"), "/contract.txt"));
        expect_file!["../contract.txt"].assert_eq(contract);
    }
}
