//! Checks that every crate inherits the workspace lints. Without `[lints] workspace = true`, a
//! crate silently loses them, including the ban on unsafe code.

use super::{Finding, Repository};

/// Only tests link these. The first runs code before `main`, which counts as unsafe. The second has
/// no code, so it uses none of its dependencies.
const OWN_LINTS: [&str; 2] = ["test-limit", "workspace-hack"];
const REMEDY: &str = "add the two lines `[lints]` and `workspace = true`";

pub fn check(repo: &Repository) -> Vec<Finding> {
    repo.packages
        .iter()
        .filter(|package| !OWN_LINTS.contains(&package.name.as_str()))
        .filter(|package| {
            repo.file(&package.manifest).is_none_or(|file| {
                !file.text.replace(' ', "").contains("[lints]\nworkspace=true\n")
            })
        })
        .map(|package| {
            Finding::new(&package.manifest, "the workspace lints are not inherited", REMEDY)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::repository::Package;
    use super::*;

    #[test]
    fn a_manifest_without_the_lints_is_reported() {
        let manifest = "crates/a/Cargo.toml";
        let package = Package { manifest: manifest.to_string(), ..Package::default() };
        let mut repo =
            Repository::with_files(&[(manifest, "[package]\n[lints]\nworkspace = true\n")]);
        repo.packages.push(package);
        assert_eq!(check(&repo), []);
        repo.files[0].text = "[package]\n".to_string();
        assert_eq!(check(&repo).len(), 1);
    }
}
