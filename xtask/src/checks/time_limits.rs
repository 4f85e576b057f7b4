//! Checks that every test binary links `test-limit`. Without it, a test that hangs would never
//! fail.

use super::{Finding, Repository};

const LINK: &str = "use test_limit as _;";
const REMEDY: &str = "add `use test_limit as _;`, in a library under `#[cfg(test)]`";

pub fn check(repo: &Repository) -> Vec<Finding> {
    repo.rust_files()
        .filter(|file| is_test_root(&file.path) && !file.text.contains(LINK))
        .map(|file| Finding::new(&file.path, "its tests have no time limit", REMEDY))
        .collect()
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
}
