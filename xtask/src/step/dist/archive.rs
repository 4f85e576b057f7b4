//! Builds the `.tar.gz` archive, for systems that do not use Debian packages.

use super::Compression;
use super::programs::StrippedPrograms;
use crate::workspace::Workspace;
use anyhow::Result;
use std::path::{Path, PathBuf};
use xshell::cmd;

/// The files of the repository that are packed beside the programs.
const DOCUMENTS: [&str; 3] = ["CHANGELOG.md", "LICENSE", "README.md"];

/// Writes the archive to `output` and returns its path. It unpacks to one directory of its name.
pub fn build(
    workspace: &Workspace,
    stripped: &StrippedPrograms,
    version: &str,
    compression: Compression,
    output: &Path,
) -> Result<PathBuf> {
    let shell = workspace.shell()?;
    let name = format!("danube-{version}-{}-{}", std::env::consts::OS, std::env::consts::ARCH);
    let contents = shell.create_dir(stripped.target.join(&name))?;
    let programs = stripped.programs.paths();
    cmd!(shell, "ln {programs...} {contents}").run()?;
    for document in DOCUMENTS {
        shell.copy_file(document, &contents)?;
    }
    let gzip = match compression {
        Compression::Small => "gzip -9",
        Compression::Fast => "gzip -1",
    };
    let archive = output.join(format!("{name}.tar.gz"));
    shell.change_dir(&stripped.target);
    if cfg!(target_os = "macos") {
        // BSD tar has other options, and would add Apple's metadata as hidden files.
        cmd!(shell, "chmod -R u=rwX,go=rX {name}").run()?;
        cmd!(shell, "tar -czf {archive} --uid 0 --gid 0 --numeric-owner --no-xattrs {name}")
            .env("COPYFILE_DISABLE", "1")
            .run()?;
        return Ok(archive);
    }
    // Without these options, the archive would record the builder's user and umask.
    let ownership = ["--owner=0", "--group=0", "--numeric-owner", "--mode=u=rwX,go=rX"];
    cmd!(shell, "tar --create --file {archive} --use-compress-program {gzip} --sort=name")
        .args(ownership)
        .arg(&name)
        .run()?;
    Ok(archive)
}
