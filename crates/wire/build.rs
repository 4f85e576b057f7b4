//! Generates Rust code from the `.proto` files in `proto/`, without needing protoc.
//!
//! prost generates the messages, and [`services`] the clients and servers. The API definition is
//! also written as text, for the golden test, and as descriptors, for server reflection.

#[path = "build/services.rs"]
mod services;

use prost::Message as _;
use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use tonic_prost_build::FileDescriptorSet;

const PROTOS: [&str; 7] = [
    "danube/api.proto",
    "danube/schema.proto",
    "danube/admin.proto",
    "danube/control.proto",
    "danube/stream.proto",
    "danube/task.proto",
    "danube/queue.proto",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rerun-if-changed=build");
    println!("cargo:rerun-if-changed=proto");
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    let contract = protox::compile(PROTOS, ["proto"])?;
    std::fs::write(out.join("contract.txt"), describe(&contract)?)?;
    std::fs::write(out.join("contract.binpb"), contract.encode_to_vec())?;

    let mut config = prost_build::Config::new();
    config.service_generator(Box::new(services::Generator));
    // Box `record` and `emit` to keep `Settlement` small, because most settlements have neither.
    config.boxed(".danube.queue.v1.Settlement.record");
    config.boxed(".danube.queue.v1.Settlement.emit");
    tonic_prost_build::configure()
        .bytes(".danube.StreamMessage.payload")
        .bytes(".danube_schema")
        // In key order, so that one message has one encoding.
        .btree_map(".danube.StreamMessage.attributes")
        .bytes(".danube.stream.v1.Message.payload")
        .bytes(".danube.stream.v1.GetSchemaResponse")
        .btree_map(".danube.stream.v1.Message.attributes")
        .btree_map(".danube.task.v1.Task.untaken_signals")
        .btree_map(".danube.task.v1.HandoverRecord.untaken_signals")
        .build_client(false)
        .build_server(false)
        .emit_rerun_if_changed(false)
        .out_dir(&out)
        .compile_fds_with_config(contract, config)?;
    // prost expects one module per part of a package's name, but `proto` has one per package.
    for file in ["danube.task.v1.rs", "danube.queue.v1.rs"].map(|name| out.join(name)) {
        let generated = std::fs::read_to_string(&file)?;
        std::fs::write(file, generated.replace("super::super::stream::v1::", "super::stream::"))?;
    }
    let file = out.join("danube.control.v1.rs");
    let generated = std::fs::read_to_string(&file)?;
    std::fs::write(file, generated.replace("super::super::task::v1::", "super::task::"))?;
    compile_peer_protocol(&out.join("peer"))
}

/// Generates the code for the RPCs between brokers. They are internal, so they are left out of the
/// public API listing and of server reflection.
fn compile_peer_protocol(out: &Path) -> Result<(), Box<dyn Error>> {
    std::fs::create_dir_all(out)?;
    let protocol = protox::compile(["danube/peer.proto"], ["proto"])?;
    std::fs::write(out.join("contract.txt"), describe(&protocol)?)?;
    prost_build::Config::new()
        .service_generator(Box::new(services::Generator))
        .bytes(["."])
        .btree_map(["."])
        .out_dir(out)
        .compile_fds(protocol)?;
    Ok(())
}

/// Renders protobuf definitions as text for the golden test: every RPC with its streaming mode,
/// every enum value, and every field with its number and type. `optional` marks a field with
/// explicit presence.
fn describe(contract: &FileDescriptorSet) -> Result<String, Box<dyn Error>> {
    let mut text = String::new();
    for file in &contract.file {
        writeln!(text, "package {}", file.package())?;
        for service in &file.service {
            for method in &service.method {
                let kind = |streaming| if streaming { "stream " } else { "" };
                writeln!(
                    text,
                    "  rpc /{}.{}/{} {}{} -> {}{}",
                    file.package(),
                    service.name(),
                    method.name(),
                    kind(method.client_streaming()),
                    local(file.package(), method.input_type()),
                    kind(method.server_streaming()),
                    local(file.package(), method.output_type()),
                )?;
            }
        }
        for item in &file.enum_type {
            let values = item.value.iter().map(|v| format!("{}={}", v.name(), v.number()));
            writeln!(text, "  enum {}: {}", item.name(), values.collect::<Vec<_>>().join(", "))?;
        }
        for message in &file.message_type {
            for item in &message.enum_type {
                let values = item.value.iter().map(|v| format!("{}={}", v.name(), v.number()));
                let values = values.collect::<Vec<_>>().join(", ");
                writeln!(text, "  enum {}.{}: {values}", message.name(), item.name())?;
            }
            let maps: BTreeMap<String, String> = message
                .nested_type
                .iter()
                .map(|entry| {
                    let name = format!("{}.{}", message.name(), entry.name());
                    let types = entry.field.iter().map(|f| scalar(f.r#type().as_str_name()));
                    (name, format!("map<{}>", types.collect::<Vec<_>>().join(", ")))
                })
                .collect();
            let fields = message.field.iter().map(|field| {
                let mut kind = match field.type_name() {
                    "" => scalar(field.r#type().as_str_name()),
                    name => local(file.package(), name),
                };
                if let Some(map) = maps.get(&kind) {
                    kind = map.clone();
                } else if field.label().as_str_name() == "LABEL_REPEATED" {
                    kind = format!("repeated {kind}");
                } else if field.proto3_optional() {
                    kind = format!("optional {kind}");
                } else if let Some(index) = field.oneof_index {
                    let group = &message.oneof_decl[usize::try_from(index)?];
                    kind = format!("oneof({}) {kind}", group.name());
                }
                Ok::<_, Box<dyn Error>>(format!("{}={}:{kind}", field.name(), field.number()))
            });
            let fields = fields.collect::<Result<Vec<_>, _>>()?.join(", ");
            writeln!(text, "  message {}: {fields}", message.name())?;
        }
    }
    Ok(text)
}

fn scalar(type_name: &str) -> String {
    type_name.trim_start_matches("TYPE_").to_lowercase()
}

/// Strips `package` from a fully qualified protobuf type name, so that `.danube.MsgID` becomes
/// `MsgID` in package `danube`.
fn local(package: &str, name: &str) -> String {
    let name = name.trim_start_matches('.');
    name.strip_prefix(package).and_then(|rest| rest.strip_prefix('.')).unwrap_or(name).to_owned()
}
