//! Compares the public API of the Python package with the API recorded for each release.

use crate::records::{Facts, assert_detects, check, repository};
use std::path::Path;
use std::process::Command;

fn python_facts(root: &Path) -> Facts {
    let script = repository().join("crates/danube/tests/system/python_facts.py");
    let output =
        Command::new("python3").arg(script).arg(root.join("python/src/danube_tasks")).output();
    let output = output.expect("python3 is installed");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect()
}

#[test]
fn the_python_package_is_compatible_with_every_release() {
    check("python", |root, _| python_facts(root));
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
