//! Compares the public API of the current sources with the API recorded for each release.
//!
//! An API is a set of facts: lines of text that each begin with the name of an item. Every recorded
//! fact must still hold. The exception is a fact of the form `ITEM requires ...`, which states a
//! requirement on callers, such as a parameter without a default. A requirement may be removed, but
//! a recorded item must not gain one.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::{Path, PathBuf};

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

pub fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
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
pub fn check(kind: &str, facts_of: impl Fn(&Path, &Path) -> Facts) {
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

/// Tests the detection of breaking changes. Applies each edit (old text, new text, whether it is
/// breaking) separately to `source`, saved as `file` in a temporary directory, and asserts that it
/// is classified as expected.
pub fn assert_detects(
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
