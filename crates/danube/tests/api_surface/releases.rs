//! Compares the protobuf services and the Rust crates with the API recorded for each release.

use crate::records::{assert_detects, check};
use crate::{protobuf, rust};
use std::path::Path;

#[test]
fn protobuf_services_are_compatible_with_every_release() {
    check("protobuf", |root, _| protobuf::facts(&root.join("crates/wire/proto")));
}

#[test]
fn rust_crates_are_compatible_with_every_release() {
    check("rust", rust::facts);
}

#[test]
fn protobuf_removals_and_changes_are_breaks_and_additions_are_not() {
    let source = "syntax = \"proto3\"; package p; service S { rpc Get(M) returns (M); } \
        enum E { A = 0; B = 1; } message M { uint32 n = 1; map<string, E> all = 2; }";
    let edits = [
        ("rpc Get(M) returns (M);", "", true),
        ("returns (M)", "returns (stream M)", true),
        ("B = 1", "B = 2", true),
        ("uint32 n = 1;", "", true),
        ("n = 1", "n = 3", true),
        ("uint32 n", "sint32 n", true),
        ("uint32 n", "optional uint32 n", true),
        ("uint32 n = 1;", "oneof which { uint32 n = 1; }", true),
        ("<string, E>", "<string, M>", true),
        ("n = 1;", "n = 1; bool more = 3;", false),
        ("B = 1;", "B = 1; C = 2;", false),
        ("rpc Get", "rpc Put(M) returns (M); rpc Get", false),
    ];
    assert_detects("danube/p.proto", source, protobuf::facts, &edits);
}

#[test]
fn rust_removals_and_changes_are_breaks_and_additions_are_not() {
    let source = "mod inner { #[derive(Clone)] pub struct S { pub n: u32, } pub enum E { A, B(u8) \
        } impl S { pub async fn get(&self, key: &str) -> std::option::Option<u8> {} } pub trait T \
        { fn one(&self); fn two(&self) {} } } pub use inner::{E, S, T};";
    let edits = [
        ("{E, S, T}", "{S, T}", true),
        ("pub async fn get", "pub(crate) async fn get", true),
        ("async fn", "fn", true),
        ("&str", "String", true),
        ("&self, key", "&mut self, key", true),
        ("#[derive(Clone)]", "", true),
        ("n: u32,", "n: u64,", true),
        ("n: u32,", "n: u32, hidden: u8,", true),
        ("B(u8)", "B(u16)", true),
        ("pub enum", "#[non_exhaustive] pub enum", true),
        ("fn two(&self) {}", "fn two(&self);", true),
        ("fn one(&self);", "fn one(&self); fn three(&self);", true),
        ("fn one(&self);", "fn one(&self) {} fn three(&self) {}", false),
        ("key: &str", "name: &str", false),
        ("std::option::Option", "Option", false),
        ("impl S {", "impl S { pub fn more() {}", false),
    ];
    let facts = |root: &Path| rust::facts_of_crates(root, root, &["sdk"], &["danube_sdk"]);
    assert_detects("crates/sdk/src/lib.rs", source, facts, &edits);
}
