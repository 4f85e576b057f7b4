//! Checks that every package has the version of `[workspace.package]` in the root `Cargo.toml`.
//!
//! The main workspace's crates, the Debian package, the broker's wheel and the archive read it from
//! there. The other manifests and the lock files must repeat it, and [`update`] rewrites them.

use super::repository::TextFile;
use super::{Finding, Repository};
use crate::workspace::Workspace;
use anyhow::{Context, Result, bail};
use std::ops::Range;

const SOURCE: &str = "Cargo.toml";
const RUN_FIX: &str = "run `cargo xtask fix`";
const SET_VERSION: &str = "set `version` in [workspace.package] to MAJOR.MINOR.PATCH, the only \
                           form that all package formats write alike";
const RESTORE: &str = "restore the version, or update xtask/src/checks/versions.rs";

/// The files, other than Cargo's, that must state the version.
const MANIFESTS: [&str; 6] =
    [PYPROJECT, PYTHON_PROCESS, PACKAGE_JSON, PACKAGE_LOCK, TYPESCRIPT_PROCESS, CHART];
const PYPROJECT: &str = "python/pyproject.toml";
const PACKAGE_JSON: &str = "typescript/package.json";
const PACKAGE_LOCK: &str = "typescript/package-lock.json";
const PYTHON_PROCESS: &str = "python/src/danube_tasks/_transport/identity.py";
const TYPESCRIPT_PROCESS: &str = "typescript/src/transport/identity.ts";
const CHART: &str = "deploy/helm/danube/Chart.yaml";

pub(super) fn check(repo: &Repository) -> Vec<Finding> {
    let Some(version) = source_version(repo) else {
        return vec![Finding::new(SOURCE, "the version is missing or malformed", SET_VERSION)];
    };
    let mut found = Vec::new();
    for path in MANIFESTS {
        if repo.file(path).is_none_or(|file| copies(file).is_empty()) {
            found.push(Finding::new(path, "no version was found", RESTORE));
        }
    }
    for file in &repo.files {
        for copy in copies(file) {
            let line = file.text[..copy.start].matches('\n').count() + 1;
            let stated = &file.text[copy];
            if stated != version {
                let problem = format!("the version is {stated}, but {SOURCE} has {version}");
                found.push(Finding::new(file.location(line), problem, RUN_FIX));
            }
        }
    }
    found
}

/// Returns the version. Fails if a package states another one.
pub fn agreed(workspace: &Workspace) -> Result<String> {
    let repo = Repository::read_files(workspace)?;
    if let Some(finding) = check(&repo).first() {
        bail!("{finding}");
    }
    Ok(source_version(&repo).context(SET_VERSION)?.to_owned())
}

/// Writes the version to every file that repeats it.
pub fn update(workspace: &Workspace) -> Result<()> {
    let repo = Repository::read_files(workspace)?;
    let version = source_version(&repo).context(SET_VERSION)?;
    let shell = workspace.shell()?;
    for file in &repo.files {
        let text = with_version(file, version);
        if text != file.text {
            shell.write_file(&file.path, text)?;
            eprintln!("set the version in {} to {version}", file.path);
        }
    }
    Ok(())
}

fn with_version(file: &TextFile, version: &str) -> String {
    let mut text = file.text.clone();
    // Replacing from the end keeps the earlier ranges valid.
    for copy in copies(file).into_iter().rev() {
        text.replace_range(copy, version);
    }
    text
}

/// Returns the version in the root manifest, if it consists of three numbers.
fn source_version(repo: &Repository) -> Option<&str> {
    let text = repo.text(SOURCE);
    let version = &text[toml_versions(text, "[workspace.package]").pop()?];
    let numbers: Vec<&str> = version.split('.').collect();
    let is_valid = numbers.len() == 3 && numbers.iter().all(|part| part.parse::<u64>().is_ok());
    is_valid.then_some(version)
}

/// Returns the byte ranges at which a file repeats the version, in ascending order.
fn copies(file: &TextFile) -> Vec<Range<usize>> {
    let text = &file.text;
    match file.path.as_str() {
        PYPROJECT => toml_versions(text, "[project]"),
        PACKAGE_JSON => values(text, 0..text.len(), &["  \"version\": "]),
        PACKAGE_LOCK => {
            // The package's own entries come before those of its dependencies.
            let end = text.find("\"node_modules/").unwrap_or(text.len());
            values(text, 0..end, &["  \"version\": ", "      \"version\": "])
        }
        PYTHON_PROCESS => values(text, 0..text.len(), &["VERSION = "]),
        TYPESCRIPT_PROCESS => values(text, 0..text.len(), &["const VERSION = "]),
        CHART => values(text, 0..text.len(), &["version: ", "appVersion: "]),
        path => match path.rsplit('/').next() {
            Some("Cargo.toml") => toml_versions(text, "[package]"),
            Some("Cargo.lock") => toml_versions(text, "[[package]]"),
            _ => Vec::new(),
        },
    }
}

/// Finds the versions in the TOML tables with this header. A table with a `source` is skipped,
/// because in a lock file it describes a third-party crate.
fn toml_versions(text: &str, header: &str) -> Vec<Range<usize>> {
    let mut found = Vec::new();
    for (start, _) in text.match_indices(&format!("{header}\n")) {
        let end = text[start..].find("\n[").map_or(text.len(), |len| start + len);
        if !text[start..end].contains("\nsource = ") {
            found.extend(values(text, start..end, &["version = "]));
        }
    }
    found
}

/// Finds the values, without quotes, of the lines in `section` that start with one of `prefixes`.
fn values(text: &str, section: Range<usize>, prefixes: &[&str]) -> Vec<Range<usize>> {
    let mut found = Vec::new();
    let mut line_start = section.start;
    for line in text[section].split_inclusive('\n') {
        if let Some(rest) = prefixes.iter().find_map(|prefix| line.strip_prefix(prefix)) {
            let value = rest.trim_start_matches('"');
            let start = line_start + line.len() - value.len();
            let len = value.find(['"', ' ', '\n']).unwrap_or(value.len());
            found.push(start..start + len);
        }
        line_start += line.len();
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a repository of version 1.10.0 whose packages state `stated`, and whose third-party
    /// dependencies have version 1.9.0.
    fn repository(stated: &str) -> Repository {
        let mut repo = Repository::with_files(&[
            (SOURCE, "[workspace.package]\nversion = \"1.10.0\"\n"),
            ("crates/a/Cargo.toml", "[package]\nversion.workspace = true\n"),
            (
                "fuzz/Cargo.toml",
                "[package]\nversion = \"@\"\n[dependencies.b]\nversion = \"1.9.0\"",
            ),
            (
                "fuzz/Cargo.lock",
                "version = 4\n[[package]]\nversion = \"@\"\n\n[[package]]\nversion = \"1.9.0\"\n\
                 source = \"registry\"\n\n[[package]]\nversion = \"@\"\n",
            ),
            (PYPROJECT, "[project]\nversion = \"@\"\n"),
            (PACKAGE_JSON, "{\n  \"version\": \"@\",\n"),
            (
                PACKAGE_LOCK,
                "  \"version\": \"@\",\n    \"\": {\n      \"version\": \"@\",\n    \
                 \"node_modules/b\": {\n      \"version\": \"1.9.0\",\n",
            ),
            (PYTHON_PROCESS, "VERSION = \"@\"\n"),
            (TYPESCRIPT_PROCESS, "const VERSION = \"@\";\n"),
            (CHART, "apiVersion: v2\nversion: @\nappVersion: \"@\"\n"),
        ]);
        for file in &mut repo.files {
            file.text = file.text.replace('@', stated);
        }
        repo
    }

    #[test]
    fn every_outdated_copy_is_reported() {
        assert_eq!(check(&repository("1.10.0")), []);
        let found = check(&repository("1.9.0"));
        assert_eq!(found.len(), 11, "{found:?}");
        assert_eq!(found[2].location, "fuzz/Cargo.lock:10");
    }

    #[test]
    fn an_update_changes_the_copies_and_nothing_else() {
        for (old, new) in repository("1.9.0").files.iter().zip(repository("1.10.0").files) {
            assert_eq!(with_version(old, "1.10.0"), new.text);
        }
    }

    #[test]
    fn a_manifest_without_a_version_is_reported() {
        let mut repo = repository("1.10.0");
        repo.files.retain(|file| file.path != CHART);
        assert_eq!(check(&repo), [Finding::new(CHART, "no version was found", RESTORE)]);
    }

    #[test]
    fn a_version_that_is_not_three_numbers_is_reported() {
        for version in ["1.2", "1.2.3-rc.1", "1.2.3+build", ""] {
            let manifest = format!("[workspace.package]\nversion = \"{version}\"\n");
            let found = check(&Repository::with_files(&[(SOURCE, &manifest)]));
            assert_eq!(found[0].remedy, SET_VERSION, "{version}");
        }
    }
}
