//! Generated messages, clients and servers, one module per package.
//!
//! Their documentation is in the `.proto` files. Clients and servers have the API of those that tonic
//! generates, with three differences: a client's transport defaults to
//! [`connect::Channel`](crate::connect::Channel), a server method that is not implemented answers
//! `UNIMPLEMENTED`, and the server of `ReceiveMessages` streams [`Sent`](crate::delivery::Sent) instead of a
//! decoded message.
//!
//! Messages gain fields from release to release, so build them with `..Default::default()`.

mod consume;

/// All `.proto` files as an encoded `google.protobuf.FileDescriptorSet`.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/contract.binpb"));

/// Package `danube`: what the official clients speak.
#[allow(missing_docs, clippy::all, clippy::unwrap_used, rust_2018_idioms)]
pub mod danube {
    include!(concat!(env!("OUT_DIR"), "/danube.rs"));
}

/// Package `danube_schema`: the schema registry.
#[allow(missing_docs, clippy::all, clippy::unwrap_used, rust_2018_idioms)]
pub mod danube_schema {
    include!(concat!(env!("OUT_DIR"), "/danube_schema.rs"));
}

/// Package `danube_admin`: what the official admin tools speak.
#[allow(missing_docs, clippy::all, clippy::unwrap_used, rust_2018_idioms)]
pub mod danube_admin {
    include!(concat!(env!("OUT_DIR"), "/danube_admin.rs"));
}

/// Package `danube.control.v1`: our own additions for operators.
#[allow(missing_docs, clippy::all, clippy::unwrap_used, rust_2018_idioms)]
pub mod control {
    include!(concat!(env!("OUT_DIR"), "/danube.control.v1.rs"));
}

/// Package `danube.stream.v1`: the native streams, as any client of it would generate them.
/// [`stream`](crate::stream) has the same with messages left encoded.
#[allow(missing_docs, clippy::all, clippy::unwrap_used, rust_2018_idioms)]
pub mod stream {
    pub use super::consume::{ConsumeRequest, ConsumeResponse, Subscribe};

    include!(concat!(env!("OUT_DIR"), "/danube.stream.v1.rs"));
}

/// Package `danube.task.v1`: tasks from outside their deliveries.
#[allow(missing_docs, clippy::all, clippy::unwrap_used, rust_2018_idioms)]
pub mod task {
    include!(concat!(env!("OUT_DIR"), "/danube.task.v1.rs"));
}
