//! Checks that the Cargo workspaces under `interop/` depend only on published crates and have
//! their own lock files. They must test what a user would install, and their dependencies must
//! stay out of the main lock file.

use super::{Finding, Repository};
use std::path::Path;

/// The one local crate that is allowed. It only ends tests that hang.
const TEST_LIMIT: &str = "test-limit";
const PUBLISHED: &str = "depend on the published crate and test the broker over the network";
const LOCK: &str = "commit its Cargo.lock, so that the tested client versions are pinned";

pub fn check(repo: &Repository) -> Vec<Finding> {
    let mut found = Vec::new();
    for package in &repo.interop_packages {
        let local = package.dependencies.iter().filter(|dependency| dependency.is_path);
        for dependency in local.filter(|dependency| dependency.name != TEST_LIMIT) {
            let problem =
                format!("`{}` has a path dependency on `{}`", package.name, dependency.name);
            found.push(Finding::new(&package.manifest, problem, PUBLISHED));
        }
        if !is_locked(repo, &package.manifest) {
            found.push(Finding::new(&package.manifest, "the package has no lock file", LOCK));
        }
    }
    found
}

/// Checks for a `Cargo.lock` beside or above `manifest`, not counting the repository root.
fn is_locked(repo: &Repository, manifest: &str) -> bool {
    let folders = Path::new(manifest).ancestors().skip(1);
    folders
        .take_while(|folder| folder.components().count() > 0)
        .any(|folder| repo.file(&folder.join("Cargo.lock").to_string_lossy()).is_some())
}

#[cfg(test)]
mod tests {
    use super::super::repository::{Dependency, Package};
    use super::*;

    #[test]
    fn a_path_dependency_and_a_missing_lock_file_are_reported() {
        let manifest = "interop/rust/helper/Cargo.toml".to_string();
        let dependencies = vec![Dependency { is_path: true, ..Dependency::default() }];
        let package = Package { manifest, dependencies, ..Package::default() };
        let mut repo = Repository {
            interop_packages: vec![package],
            ..Repository::with_files(&[("Cargo.lock", "")])
        };
        assert_eq!(check(&repo).len(), 2, "the main lock file does not count");
        repo.interop_packages[0].dependencies.clear();
        repo.files = Repository::with_files(&[("interop/rust/Cargo.lock", "")]).files;
        assert_eq!(check(&repo), []);
    }
}
