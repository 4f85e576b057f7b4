//! Checks that ARCHITECTURE.md lists every crate and that the paths it mentions exist.

use super::{Finding, Repository};

const PAGE: &str = "ARCHITECTURE.md";
const ADD_CRATE: &str = "list each crate in ARCHITECTURE.md with its purpose";
const FIX_PATH: &str = "correct or remove the path";

pub fn check(repo: &Repository) -> Vec<Finding> {
    let Some(page) = repo.file(PAGE) else {
        return vec![Finding::new(PAGE, "the file is missing", ADD_CRATE)];
    };
    let unlisted = repo
        .packages
        .iter()
        .filter_map(|package| package.manifest.strip_suffix("/Cargo.toml"))
        .filter(|folder| !page.text.contains(&format!("`{folder}`")))
        .map(|folder| Finding::new(PAGE, format!("the crate `{folder}` is not listed"), ADD_CRATE));
    let broken_paths = page
        .lines()
        .flat_map(|(number, line)| paths(line).map(move |path| (number, path)))
        .filter(|(_, path)| !exists(repo, path))
        .map(|(number, path)| {
            Finding::new(page.location(number), format!("`{path}` does not exist"), FIX_PATH)
        });
    unlisted.chain(broken_paths).collect()
}

/// Returns the code spans in a line of Markdown that look like paths in this repository.
fn paths(line: &str) -> impl Iterator<Item = &str> {
    let quoted = line.split('`').skip(1).step_by(2);
    let folders = ["crates/", "xtask/", "docs/", "interop/", ".ci/"];
    quoted.filter(move |path| folders.iter().any(|folder| path.starts_with(folder)))
}

/// Checks whether `path` is a file or a non-empty directory of the repository.
fn exists(repo: &Repository, path: &str) -> bool {
    let folder = format!("{}/", path.trim_end_matches('/'));
    repo.files.iter().any(|file| file.path == path || file.path.starts_with(&folder))
}

#[cfg(test)]
mod tests {
    use super::super::repository::Package;
    use super::*;

    #[test]
    fn an_unlisted_crate_is_reported() {
        let mut repo = Repository::with_files(&[
            (PAGE, "| `crates/core` | decisions |"),
            ("crates/core/Cargo.toml", ""),
        ]);
        for folder in ["crates/core", "crates/wire"] {
            let manifest = format!("{folder}/Cargo.toml");
            repo.packages.push(Package { manifest, ..Package::default() });
        }
        let found = check(&repo);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].problem.contains("`crates/wire`"));
    }

    #[test]
    fn a_broken_path_is_reported() {
        let text = "`crates/a/src/b.rs`, `crates/a/src/`, then\n`crates/a/src/gone.rs` and `cargo`";
        let found = check(&Repository::with_files(&[(PAGE, text), ("crates/a/src/b.rs", "")]));
        assert_eq!(found.len(), 1, "{found:?}");
        assert_eq!(found[0].location, "ARCHITECTURE.md:2");
    }
}
