//! Checks that the `dist` profile optimises the crates that `release` leaves unoptimised.
//!
//! Cargo profiles inherit per-package overrides, so `dist` has to undo each one by name.

use super::{Finding, Repository};

const MANIFEST: &str = "Cargo.toml";
const REMEDY: &str = "list it under [profile.dist.package] with `opt-level = 3`";

pub fn check(repo: &Repository) -> Vec<Finding> {
    let dist = overrides(repo.text(MANIFEST), "[profile.dist.package]");
    overrides(repo.text(MANIFEST), "[profile.release.package]")
        .into_iter()
        .filter(|(name, _)| !dist.contains(&(name, "{ opt-level = 3 }")))
        .map(|(name, _)| {
            let problem = format!("`dist` inherits the `release` override for `{name}`");
            Finding::new(MANIFEST, problem, REMEDY)
        })
        .collect()
}

/// Returns the key and value of each line in a section of a Cargo manifest.
fn overrides<'a>(manifest: &'a str, section: &str) -> Vec<(&'a str, &'a str)> {
    manifest
        .lines()
        .skip_while(|line| *line != section)
        .skip(1)
        .take_while(|line| !line.starts_with('['))
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.split_once(" = "))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_override_that_dist_does_not_undo_is_reported() {
        let manifest = "[profile.release.package]\na = { opt-level = 0 }\nb = { opt-level = 0 }\n\
            [profile.dist.package]\na = { opt-level = 3 }\n";
        let found = check(&Repository::with_files(&[(MANIFEST, manifest)]));
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].problem.contains("`b`"));
    }
}
