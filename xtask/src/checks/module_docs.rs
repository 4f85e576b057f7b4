//! Checks that every Rust file outside a `generated` directory starts with a `//!` comment.

use super::{Finding, Repository};

const REMEDY: &str = "start the file with a `//!` comment that says what it does";

pub fn check(repo: &Repository) -> Vec<Finding> {
    repo.rust_files()
        .filter(|file| !file.path.split('/').any(|part| part == "generated"))
        .filter(|file| !file.text.starts_with("//! "))
        .map(|file| Finding::new(file.location(1), "the module comment is missing", REMEDY))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_without_module_docs_is_reported_even_in_tests() {
        let repo = Repository::with_files(&[
            ("a.rs", "//! What a is.\n"),
            ("a/tests.rs", "use super::*;\n"),
            ("generated/b.rs", "pub struct B;\n"),
            ("c.py", "import os\n"),
        ]);
        let locations: Vec<String> =
            check(&repo).into_iter().map(|finding| finding.location).collect();
        assert_eq!(locations, ["a/tests.rs:1"]);
    }
}
