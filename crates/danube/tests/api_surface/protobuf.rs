//! Lists the API that the `.proto` files define, with one line (a fact) for each method, message,
//! field and enum value.

use crate::records::Facts;
use protox::prost_reflect::{FieldDescriptor, Kind};
use std::path::Path;

/// Returns one line of text for each API element that the `.proto` files in `directory/danube`
/// define. The calls between brokers are internal, and `crates/wire/peer-contract.txt` pins them.
pub fn facts(directory: &Path) -> Facts {
    let files = std::fs::read_dir(directory.join("danube")).expect("a directory of .proto files");
    let mut compiler = protox::Compiler::new([directory]).expect("a directory");
    let names = files.map(|file| Path::new("danube").join(file.expect("readable").file_name()));
    let names = names.filter(|name| !name.ends_with("peer.proto"));
    compiler.open_files(names).expect("the files compile");
    let pool = compiler.descriptor_pool();
    let mut facts = Facts::new();
    let stream = |is_streaming| if is_streaming { "stream " } else { "" };
    for service in pool.services() {
        facts.extend(service.methods().map(|method| {
            format!(
                "{} rpc {}{} -> {}{}",
                method.full_name(),
                stream(method.is_client_streaming()),
                method.input().full_name(),
                stream(method.is_server_streaming()),
                method.output().full_name(),
            )
        }));
    }
    for message in pool.all_messages().filter(|message| !message.is_map_entry()) {
        facts.insert(format!("{} message", message.full_name()));
        facts.extend(message.fields().map(|field| {
            format!("{} = {} {}", field.full_name(), field.number(), declared_type(&field))
        }));
    }
    for item in pool.all_enums() {
        let name = item.full_name();
        facts.extend(
            item.values().map(|value| format!("{name}.{} = {}", value.name(), value.number())),
        );
    }
    facts
}

fn declared_type(field: &FieldDescriptor) -> String {
    let name = match field.kind() {
        Kind::Message(entry) if entry.is_map_entry() => {
            let key = entry.map_entry_key_field();
            let value = entry.map_entry_value_field();
            return format!("map<{}, {}>", declared_type(&key), declared_type(&value));
        }
        Kind::Message(message) => message.full_name().to_owned(),
        Kind::Enum(item) => item.full_name().to_owned(),
        scalar => format!("{scalar:?}"),
    };
    match field.containing_oneof() {
        _ if field.is_list() => format!("repeated {name}"),
        Some(oneof) if oneof.is_synthetic() => format!("optional {name}"),
        Some(oneof) => format!("{name} in oneof {}", oneof.name()),
        None => name,
    }
}
