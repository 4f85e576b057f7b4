//! Checks that every test binary links `test-limit`. Without it, a test that hangs would never
//! fail.

use super::{Finding, Repository};
use std::collections::BTreeSet;

const LINK: &str = "use test_limit as _;";
const REMEDY: &str = "add `use test_limit as _;`, in a library under `#[cfg(test)]`";
/// Rustdoc merges a library's examples into one binary, so one hidden line covers them all.
const EXAMPLE_LINK: &str = "/// # use test_limit as _;";
const EXAMPLE_REMEDY: &str = "add the hidden line `# use test_limit as _;` to one example";

pub fn check(repo: &Repository) -> Vec<Finding> {
    let roots = repo
        .rust_files()
        .filter(|file| is_test_root(&file.path) && !file.text.contains(LINK))
        .map(|file| Finding::new(&file.path, "its tests have no time limit", REMEDY));
    let libraries_with = |has: fn(&str) -> bool| -> BTreeSet<&str> {
        let files = repo.rust_files().filter(|file| has(&file.text));
        files.filter_map(|file| Some(file.path.split_once("/src/")?.0)).collect()
    };
    let limited = libraries_with(|text| text.contains(EXAMPLE_LINK));
    let examples = libraries_with(has_running_example)
        .into_iter()
        .filter(|library| library.starts_with("crates/") && !limited.contains(library))
        .map(|library| Finding::new(library, "its examples have no time limit", EXAMPLE_REMEDY));
    roots.chain(examples).collect()
}

fn has_running_example(text: &str) -> bool {
    let fences = text
        .lines()
        .map(str::trim)
        .filter_map(|line| line.strip_prefix("/// ```").or_else(|| line.strip_prefix("//! ```")));
    fences.step_by(2).any(|language| ["", "rust", "should_panic"].contains(&language))
}

fn is_test_root(path: &str) -> bool {
    matches!(
        path.split('/').collect::<Vec<_>>()[..],
        ["crates", _, "src", "lib.rs" | "main.rs"]
            | ["crates", _, "tests", _]
            | ["crates" | "interop", _, "tests", _, "main.rs"]
            | ["lakehouse", "src", "main.rs"]
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_root_of_a_test_binary_needs_the_line() {
        let repo = Repository::with_files(&[
            ("crates/a/src/lib.rs", LINK),
            ("crates/a/src/part.rs", ""),
            ("crates/a/tests/it/main.rs", ""),
            ("crates/a/tests/it/part.rs", ""),
            ("crates/a/tests/one.rs", ""),
        ]);
        let found: Vec<String> = check(&repo).into_iter().map(|finding| finding.location).collect();
        assert_eq!(found, ["crates/a/tests/it/main.rs", "crates/a/tests/one.rs"]);
    }

    #[test]
    fn a_library_with_examples_that_run_needs_the_line_in_one() {
        let example = "/// ```\n/// run();\n/// ```";
        let repo = Repository::with_files(&[
            ("crates/a/src/one.rs", example),
            ("crates/a/src/two.rs", EXAMPLE_LINK),
            ("crates/b/src/one.rs", example),
            ("crates/c/src/one.rs", "//! ```text\n//! a picture\n//! ```"),
        ]);
        let found: Vec<String> = check(&repo).into_iter().map(|finding| finding.location).collect();
        assert_eq!(found, ["crates/b"]);
    }
}
