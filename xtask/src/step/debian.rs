//! Unpacks Debian's packages under the target directory. Unlike installing them, that needs no
//! root and starts no service.

use crate::workspace::Workspace;
use anyhow::{Context, Result};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use xshell::{Shell, cmd};

/// Where the packages keep programs, as shell patterns.
const PROGRAM_DIRS: &str = "usr/bin usr/sbin usr/lib/postgresql/*/bin";

const KEYRING: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";

/// Returns a directory that has these programs of `package`. Each is a script that runs the real
/// one with the libraries that this machine lacks. The directory's parent can be moved.
pub fn programs(workspace: &Workspace, package: &str, names: &[&str]) -> Result<PathBuf> {
    unpack(workspace, package, names, |shell| download_or_update(shell, package))
}

/// Like [`programs`], from a given release of Debian. The package must need no library that this
/// machine lacks. The machine's own sources and package lists stay as they are.
pub fn programs_of_release(
    workspace: &Workspace,
    release: &str,
    package: &str,
    names: &[&str],
) -> Result<PathBuf> {
    unpack(workspace, package, names, |shell| {
        let list_mirrors = cmd!(shell, "apt-get indextargets --no-release-info").args([
            "--format",
            "$(REPO_URI)",
            "Component: main",
        ]);
        let mirrors = list_mirrors.read()?;
        let mirror = mirrors.lines().find(|uri| uri.ends_with("/debian/"));
        let mirror = mirror.context("apt's sources name no mirror of Debian")?;
        let state = shell.create_temp_dir()?;
        let dir = state.path().display();
        shell.create_dir(state.path().join("lists/partial"))?;
        shell.write_file(
            state.path().join("sources.list"),
            format!("deb [signed-by={KEYRING} target=Packages] {mirror} {release} main\n"),
        )?;
        let options = &[
            format!("-oDir::Etc::SourceList={dir}/sources.list"),
            "-oDir::Etc::SourceParts=-".to_owned(),
            format!("-oDir::State::Lists={dir}/lists"),
            format!("-oDir::Cache={dir}"),
        ];
        cmd!(shell, "apt-get {options...} update -qq").run()?;
        Ok(cmd!(shell, "apt-get {options...} download -qq {package}").run()?)
    })
}

/// Like [`programs`], for the C compiler for ARM Linux. The parent of the returned directory is the
/// compiler's `--sysroot`.
pub fn arm_compiler(workspace: &Workspace, names: &[&str]) -> Result<PathBuf> {
    const COMPILER: &str = "gcc-aarch64-linux-gnu";
    unpack(workspace, COMPILER, names, |shell| {
        download_or_update(shell, COMPILER)?;
        // The compiler looks for its parts only beside itself, even if the machine has them.
        let tree =
            cmd!(shell, "apt-cache depends --recurse --important {COMPILER} libc6-dev-arm64-cross")
                .read()?;
        let parts = tree
            .lines()
            .filter(|line| line.starts_with(char::is_alphabetic))
            .filter(|name| name.ends_with("-aarch64-linux-gnu") || name.ends_with("-arm64-cross"));
        Ok(cmd!(shell, "apt-get download -qq {parts...}").run()?)
    })
}

/// Unpacks the archives that `fetch` puts into its shell's directory, unless that was done before.
fn unpack(
    workspace: &Workspace,
    package: &str,
    names: &[&str],
    fetch: impl FnOnce(&Shell) -> Result<()>,
) -> Result<PathBuf> {
    let install_dir = workspace.target.join(package);
    let scripts = install_dir.join("programs");
    // The scripts are written last, so an interrupted installation is repeated.
    if names.iter().all(|name| scripts.join(name).is_file()) {
        return Ok(scripts);
    }
    let shell = workspace.shell()?;
    shell.set_var("LC_ALL", "C");
    shell.remove_path(&install_dir)?;
    shell.change_dir(shell.create_dir(&install_dir)?);
    fetch(&shell)?;
    for archive in shell.read_dir(".")? {
        cmd!(shell, "dpkg-deb --extract {archive} .").quiet().run()?;
        shell.remove_path(archive)?;
    }
    for name in names {
        let find = format!("find {PROGRAM_DIRS} -name {name} 2>/dev/null | grep .");
        let program = cmd!(shell, "sh -c {find}").read()?;
        write_script(&shell, &scripts.join(name), &program)?;
    }
    Ok(scripts)
}

fn download_or_update(shell: &Shell, package: &str) -> Result<()> {
    if download(shell, package).is_err() {
        // A new machine has no package lists yet.
        cmd!(shell, "apt-get update -qq").run()?;
        download(shell, package)?;
    }
    Ok(())
}

fn download(shell: &Shell, package: &str) -> Result<()> {
    let dependencies = cmd!(shell, "apt-cache depends --important {package}").read()?;
    let plan =
        cmd!(shell, "apt-get install --simulate --no-install-recommends {package}").read()?;
    let packages = select_packages(package, &dependencies, &plan);
    Ok(cmd!(shell, "apt-get download -qq {packages...}").run()?)
}

/// Returns the packages to unpack: `package`, the versioned server and client if it is PostgreSQL's
/// metapackage, and the libraries that apt plans to install with it.
fn select_packages(package: &str, dependencies: &str, plan: &str) -> Vec<String> {
    let mut selected = vec![package.to_owned()];
    let version = dependencies
        .split_whitespace()
        .filter_map(|word| word.strip_prefix("postgresql-"))
        .find(|suffix| suffix.parse::<u32>().is_ok());
    if let Some(version) = version {
        selected.push(format!("postgresql-{version}"));
        selected.push(format!("postgresql-client-{version}"));
    }
    let libraries = plan
        .lines()
        .filter_map(|line| line.strip_prefix("Inst ")?.split(' ').next())
        .filter(|name| name.starts_with("lib"));
    selected.extend(libraries.map(str::to_owned));
    selected
}

fn write_script(shell: &Shell, path: &Path, program: &str) -> Result<()> {
    let libraries = format!("lib/{}-linux-gnu", std::env::consts::ARCH);
    let script = format!(
        "#!/bin/sh\n\
         root=\"${{0%/*}}/..\"\n\
         export LD_LIBRARY_PATH=\"$root/usr/{libraries}:$root/{libraries}\"\n\
         exec \"$root/{program}\" \"$@\"\n"
    );
    shell.write_file(path, script)?;
    Ok(std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_package_comes_with_its_missing_libraries_and_no_other_dependency() {
        let plan = "Inst libc-ares2 (1.18 Debian)\nInst ssl-cert (1.1)\nConf libc-ares2 (1.18)\n";
        let pooler = select_packages("pgbouncer", "  Depends: postgresql-common\n", plan);
        assert_eq!(pooler, ["pgbouncer", "libc-ares2"]);
        let server = select_packages("postgresql", "postgresql\n  Depends: postgresql-15\n", "");
        assert_eq!(server, ["postgresql", "postgresql-15", "postgresql-client-15"]);
    }
}
