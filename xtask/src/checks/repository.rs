//! The input of the repository checks: the checkout's text files and Cargo's package metadata.

use crate::workspace::Workspace;
use anyhow::{Context, Result};
use cargo_metadata::{DependencyKind, Metadata, MetadataCommand};
use xshell::cmd;

#[derive(Debug, Clone)]
pub struct TextFile {
    /// Path relative to the repository root, such as `crates/core/src/lib.rs`.
    pub path: String,
    pub text: String,
}

impl TextFile {
    /// Returns the lines of the file with their line numbers, starting at 1.
    pub fn lines(&self) -> impl Iterator<Item = (usize, &str)> {
        self.text.lines().enumerate().map(|(index, line)| (index + 1, line))
    }

    /// Formats a position in the file as `path:line`.
    pub fn location(&self, line: usize) -> String {
        format!("{}:{line}", self.path)
    }
}

/// A Cargo package that is defined in this repository.
#[derive(Debug, Clone, Default)]
pub struct Package {
    pub name: String,
    /// Path of the package's `Cargo.toml`, relative to the repository root.
    pub manifest: String,
    pub dependencies: Vec<Dependency>,
}

#[derive(Debug, Clone, Default)]
pub struct Dependency {
    pub name: String,
    /// Whether only tests, examples and benchmarks use the dependency.
    pub is_dev: bool,
    /// Whether the dependency comes from a local directory instead of a registry.
    pub is_path: bool,
}

/// A third-party crate that the workspace depends on when built for the host platform.
#[derive(Debug, Clone)]
pub struct ThirdParty {
    /// The crate name and version, separated by a space.
    pub id: String,
    pub name: String,
    /// The SPDX licence expression from the crate's manifest.
    pub licence: Option<String>,
}

#[derive(Debug, Default)]
pub struct Repository {
    /// The text files that git tracks or does not ignore, sorted by path.
    pub files: Vec<TextFile>,
    /// The members of the main Cargo workspace.
    pub packages: Vec<Package>,
    /// The members of the separate Cargo workspaces under `interop/`.
    pub interop_packages: Vec<Package>,
    pub third_party: Vec<ThirdParty>,
}

impl Repository {
    /// Reads only the files, which works while lock files are out of date.
    pub fn read_files(workspace: &Workspace) -> Result<Repository> {
        let shell = workspace.shell()?;
        let listed = cmd!(shell, "git ls-files -z --cached --others --exclude-standard")
            .quiet()
            .read()
            .context("failed to list files with git; the repository checks need a git checkout")?;
        let mut files: Vec<TextFile> = listed
            .split_terminator('\0')
            .filter_map(|path| {
                // Skip binary files, and deleted files that are still in the index.
                let text = std::fs::read_to_string(workspace.root.join(path)).ok()?;
                Some(TextFile { path: path.to_string(), text })
            })
            .collect();
        files.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(Repository { files, ..Repository::default() })
    }

    pub fn read(workspace: &Workspace) -> Result<Repository> {
        let files = Repository::read_files(workspace)?.files;
        let shell = workspace.shell()?;
        let host = cmd!(shell, "rustc --print host-tuple").quiet().read()?;
        let resolve = |manifest: &str| {
            MetadataCommand::new()
                .manifest_path(workspace.root.join(manifest))
                .other_options(["--locked", "--filter-platform", &host].map(String::from))
                .exec()
                .with_context(|| {
                    format!(
                        "cargo cannot read {manifest}; is its lock file up to date? After a \
                         change of the version, run `cargo xtask fix`"
                    )
                })
        };
        let metadata = resolve("Cargo.toml")?;
        let lakehouse = resolve("lakehouse/Cargo.toml")?;
        let mut interop_packages = Vec::new();
        for folder in workspace.interop_workspaces() {
            let metadata = MetadataCommand::new()
                .manifest_path(folder.join("Cargo.toml"))
                .no_deps()
                .exec()
                .with_context(|| format!("cargo cannot read `{}`", folder.display()))?;
            interop_packages.extend(packages_of(&metadata, workspace));
        }
        Ok(Repository {
            files,
            packages: packages_of(&metadata, workspace),
            interop_packages,
            third_party: [&metadata, &lakehouse].into_iter().flat_map(third_party).collect(),
        })
    }

    pub fn file(&self, path: &str) -> Option<&TextFile> {
        self.files.iter().find(|file| file.path == path)
    }

    /// Returns the contents of a file, or an empty string if it does not exist.
    pub fn text(&self, path: &str) -> &str {
        self.file(path).map_or("", |file| &file.text)
    }

    pub fn rust_files(&self) -> impl Iterator<Item = &TextFile> {
        self.files.iter().filter(|file| file.path.ends_with(".rs"))
    }

    #[cfg(test)]
    pub fn with_files(files: &[(&str, &str)]) -> Repository {
        let file = |(path, text): &(&str, &str)| TextFile {
            path: (*path).to_string(),
            text: (*text).to_string(),
        };
        Repository { files: files.iter().map(file).collect(), ..Repository::default() }
    }
}

fn packages_of(metadata: &Metadata, workspace: &Workspace) -> Vec<Package> {
    let relative = |path: &std::path::Path| {
        path.strip_prefix(&workspace.root).unwrap_or(path).to_string_lossy().replace('\\', "/")
    };
    metadata
        .workspace_packages()
        .into_iter()
        .map(|package| Package {
            name: package.name.to_string(),
            manifest: relative(package.manifest_path.as_std_path()),
            dependencies: package
                .dependencies
                .iter()
                .map(|dependency| Dependency {
                    name: dependency.name.clone(),
                    is_dev: dependency.kind == DependencyKind::Development,
                    is_path: dependency.path.is_some(),
                })
                .collect(),
        })
        .collect()
}

fn third_party(metadata: &Metadata) -> Vec<ThirdParty> {
    let Some(resolve) = &metadata.resolve else { return Vec::new() };
    metadata
        .packages
        .iter()
        .filter(|package| package.source.is_some())
        .filter(|package| resolve.nodes.iter().any(|node| node.id == package.id))
        .map(|package| ThirdParty {
            id: format!("{} {}", package.name, package.version),
            name: package.name.to_string(),
            licence: package.license.clone(),
        })
        .collect()
}
