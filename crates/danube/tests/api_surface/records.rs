//! Compares the public API of the current sources with the API recorded for each release.
//!
//! An API is a set of facts: lines of text that each begin with the name of an item. Every recorded
//! fact must still hold. The exception is a fact of the form `ITEM requires ...`, which states a
//! requirement on callers, such as a parameter without a default. A requirement may be removed, but
//! a recorded item must not gain one.

use crate::{protobuf, rust};
use std::collections::BTreeSet;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

pub type Facts = BTreeSet<String>;

const REQUIRES: &str = " requires ";

/// Accepted differences between the current API and that of a release, as (release, kind of API,
/// recorded text, text to expect instead).
const REPLACED: [(&str, &str, &str, &str); 7] = [
    // Release 5f07a24 reused these two names for messages with other field numbers. Message names
    // are not sent on the wire, so renaming the older messages is compatible.
    ("7d52b48", "protobuf", "danube.stream.v1.Credit", "danube.stream.v1.ConsumeCredit"),
    ("7d52b48", "protobuf", "danube.stream.v1.Settled", "danube.stream.v1.ConsumeSettled"),
    // The two releases are incompatible with each other here, so the later one applies.
    ("7d52b48", "rust", "Item = Result<Delivery, Status>", "Item = Result<Sent, Status>"),
    ("7d52b48", "rust", "stream::ProducerOpened impl Copy", "stream::ProducerOpened impl Clone"),
    // Servers are generic over the request body again, which covers the recorded body type.
    ("5f07a24", "rust", "Service<HttpRequest<Body>>", "Service<Request<B>>"),
    // The type is unchanged; only its alias was removed.
    ("5f07a24", "rust", "Future = Served", "Future = BoxFuture<Self::Response, Self::Error>"),
    // A private attribute was recorded by mistake.
    ("829d86ec", "python", "danube_tasks.Context._schema attribute\n", ""),
];

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn python_facts(root: &Path) -> Facts {
    let script = repository().join("crates/danube/tests/api_surface/python_facts.py");
    let output =
        Command::new("python3").arg(script).arg(root.join("python/src/danube_tasks")).output();
    let output = output.expect("python3 is installed");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect()
}

/// Returns a description of each change from the `recorded` API to the current one that would break
/// existing programs: a removed or changed item, or a new requirement on callers.
fn breaks(recorded: &Facts, current: &Facts) -> Vec<String> {
    let items: BTreeSet<&str> = recorded.iter().filter_map(|fact| fact.split(' ').next()).collect();
    let lost = recorded.difference(current).filter(|fact| !fact.contains(REQUIRES));
    let is_new_requirement =
        |fact: &&String| fact.split_once(REQUIRES).is_some_and(|(item, _)| items.contains(item));
    let requirements = current.difference(recorded).filter(is_new_requirement);
    lost.map(|fact| format!("removed or changed: {fact}"))
        .chain(requirements.map(|fact| format!("new requirement: {fact}")))
        .collect()
}

/// Asserts that the current API of the given `kind` is compatible with that of every recorded
/// release.
///
/// If `RECORD_RELEASE=COMMIT` is set, first records the API as that release. To record another
/// checkout, set `RECORD_SOURCES` to its root and `RECORD_GENERATED` to the generated code of its
/// `danube-wire` build.
fn check(kind: &str, facts_of: impl Fn(&Path, &Path) -> Facts) {
    let root = repository();
    let generated = PathBuf::from(danube_wire::GENERATED_DIR);
    let records = root.join("compat/surface");
    if let Some(release) = std::env::var_os("RECORD_RELEASE") {
        let given =
            |name, default: &PathBuf| std::env::var_os(name).map_or(default.clone(), PathBuf::from);
        let facts =
            facts_of(&given("RECORD_SOURCES", &root), &given("RECORD_GENERATED", &generated));
        let directory = records.join(release);
        std::fs::create_dir_all(&directory).expect("the checkout is writable");
        let file = std::fs::File::create_new(directory.join(format!("{kind}.txt")));
        let text: String = facts.iter().map(|fact| format!("{fact}\n")).collect();
        file.expect("a release is recorded once").write_all(text.as_bytes()).expect("written");
    }
    let current = facts_of(&root, &generated);
    let mut problems = Vec::new();
    let mut checked = 0;
    for entry in std::fs::read_dir(&records).expect("the records are checked in") {
        let directory = entry.expect("readable").path();
        if !directory.is_dir() {
            continue;
        }
        let release = directory.file_name().unwrap_or_default().to_string_lossy();
        let text = std::fs::read_to_string(directory.join(format!("{kind}.txt")));
        let mut text = text.unwrap_or_else(|error| panic!("{release} has no {kind}.txt: {error}"));
        for (_, _, old, new) in REPLACED.iter().filter(|row| (row.0, row.1) == (&*release, kind)) {
            assert!(text.contains(old), "{release} does not have `{old}`");
            text = text.replace(old, new);
        }
        let recorded: Facts = text.lines().map(str::to_owned).collect();
        checked += recorded.len();
        problems.extend(
            breaks(&recorded, &current).iter().map(|problem| format!("{release}: {problem}")),
        );
    }
    assert!(checked > 0, "no facts of the kind `{kind}` are recorded");
    assert!(
        problems.is_empty(),
        "programs written against a release would break:\n{}",
        problems.join("\n")
    );
}

#[test]
fn protobuf_services_are_compatible_with_every_release() {
    check("protobuf", |root, _| protobuf::facts(&root.join("crates/wire/proto")));
}

#[test]
fn rust_crates_are_compatible_with_every_release() {
    check("rust", rust::facts);
}

#[test]
fn the_python_package_is_compatible_with_every_release() {
    check("python", |root, _| python_facts(root));
}

/// Tests the detection of breaking changes. Applies each edit (old text, new text, whether it is
/// breaking) separately to `source`, saved as `file` in a temporary directory, and asserts that it
/// is classified as expected.
fn assert_detects(
    file: &str,
    source: &str,
    facts_of: impl Fn(&Path) -> Facts,
    edits: &[(&str, &str, bool)],
) {
    let facts = |source: &str| {
        let root = tempfile::tempdir().expect("a directory");
        let path = root.path().join(file);
        std::fs::create_dir_all(path.parent().expect("a directory")).expect("created");
        std::fs::write(path, source).expect("written");
        facts_of(root.path())
    };
    let recorded = facts(source);
    for (old, new, is_break) in edits {
        assert!(source.contains(old), "{old}");
        let found = breaks(&recorded, &facts(&source.replacen(old, new, 1)));
        assert_eq!(!found.is_empty(), *is_break, "`{old}` to `{new}`: {found:?}");
    }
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

#[test]
fn python_removals_and_changes_are_breaks_and_additions_are_not() {
    let source = "__all__ = ['C', 'run']\nLIMIT = 5\ndef run(a, b=LIMIT, *, c=1): ...\n\
        class C(Exception):\n def __init__(self): self.url = ''\n async def get(self): ...\n";
    let edits = [
        (", 'run'", "", true),
        ("LIMIT = 5", "LIMIT = 6", true),
        ("(a, b", "(first, b", true),
        ("(a, b", "(a, x=0, b", true),
        ("b=LIMIT", "b", true),
        ("c=1", "c=1, d", true),
        ("(Exception)", "", true),
        ("self.url", "self._url", true),
        ("async def", "def", true),
        ("c=1", "c=1, d=2", false),
        ("(a, b", "(a=0, b", false),
    ];
    assert_detects("python/src/danube_tasks/__init__.py", source, python_facts, &edits);
    assert_detects("python/src/danube_tasks/outbox/__init__.py", source, python_facts, &edits[..1]);

    let command = "commands.add_parser('relay', help='a').add_argument('--force', help='b')";
    let edits = [("relay", "send", true), ("--force", "--now", true), ("'b'", "'c'", false)];
    assert_detects("python/src/danube_tasks/_cli.py", command, python_facts, &edits);
}
