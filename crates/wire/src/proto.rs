//! Generated messages, clients and servers, one module per package.
//!
//! Their documentation is in the `.proto` files. Clients and servers have the API of those that
//! tonic generates, with three differences: a client's transport defaults to
//! [`connect::Channel`](crate::connect::Channel), a server method that is not implemented returns
//! `UNIMPLEMENTED`, and the server of `ReceiveMessages` streams [`Sent`](crate::delivery::Sent)
//! instead of a decoded message.
//!
//! Messages gain fields from release to release, so build them with `..Default::default()`.

/// All `.proto` files as an encoded `google.protobuf.FileDescriptorSet`.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/contract.binpb"));

/// Generated code of the protobuf package `danube`: the publish and consume API that the clients of
/// the upstream Danube project use.
#[allow(missing_docs, clippy::all, clippy::unwrap_used, rust_2018_idioms)]
pub mod danube {
    include!(concat!(env!("OUT_DIR"), "/danube.rs"));
}

/// Generated code of the protobuf package `danube_schema`: the schema registry API.
#[allow(missing_docs, clippy::all, clippy::unwrap_used, rust_2018_idioms)]
pub mod danube_schema {
    include!(concat!(env!("OUT_DIR"), "/danube_schema.rs"));
}

/// Generated code of the protobuf package `danube_admin`: the API that the admin tools of the
/// upstream Danube project use.
#[allow(missing_docs, clippy::all, clippy::unwrap_used, rust_2018_idioms)]
pub mod danube_admin {
    include!(concat!(env!("OUT_DIR"), "/danube_admin.rs"));
}

/// Generated code of the protobuf package `danube.control.v1`: administration RPCs that the
/// upstream Danube project does not have.
#[allow(missing_docs, clippy::all, clippy::unwrap_used, rust_2018_idioms)]
pub mod control {
    include!(concat!(env!("OUT_DIR"), "/danube.control.v1.rs"));
}

/// Generated code of the protobuf package `danube.stream.v1`: the native streaming protocol. The
/// module [`stream`](crate::stream) has wire-compatible types that avoid decoding messages.
#[allow(missing_docs, clippy::all, clippy::unwrap_used, rust_2018_idioms)]
pub mod stream {
    include!(concat!(env!("OUT_DIR"), "/danube.stream.v1.rs"));
}

/// Generated code of the protobuf package `danube.task.v1`: RPCs that inspect and control tasks
/// without consuming them.
#[allow(missing_docs, clippy::all, clippy::unwrap_used, rust_2018_idioms)]
pub mod task {
    include!(concat!(env!("OUT_DIR"), "/danube.task.v1.rs"));
}

/// Generated code of the protobuf package `danube.queue.v1`: publishing, leasing and reading
/// without a stream.
#[allow(missing_docs, clippy::all, clippy::unwrap_used, rust_2018_idioms)]
pub mod queue {
    include!(concat!(env!("OUT_DIR"), "/danube.queue.v1.rs"));
}
