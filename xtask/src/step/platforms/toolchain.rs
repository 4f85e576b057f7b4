//! Installs what the machine's own Rust compiler needs for other targets, under the target
//! directory.
//!
//! A standard library works only with the compiler that built it. conda-forge's builds are not
//! available for every version and target, so the library is compiled here from its source.

use crate::step::{debian, tools};
use crate::workspace::Workspace;
use anyhow::{Context, Result};
use std::path::{Path, PathBuf};
use xshell::{Shell, cmd};

const MACOS: &str = "aarch64-apple-darwin";
const ARM_LINUX: &str = "aarch64-unknown-linux-gnu";
const ARM_GCC: &str = "aarch64-linux-gnu-gcc";
const ARM_AR: &str = "aarch64-linux-gnu-ar";
const QEMU: &str = "qemu-aarch64";

/// Returns a shell whose Cargo commands can check code for macOS, but not build it.
pub fn macos(workspace: &Workspace) -> Result<Shell> {
    let shell = cross_shell(workspace, MACOS)?;
    // A check links nothing, so the dependencies' C code, which needs Apple's SDK, is skipped.
    shell.set_var(format!("CC_{MACOS}"), "true");
    shell.set_var(format!("CXX_{MACOS}"), "true");
    shell.set_var(format!("AR_{MACOS}"), "true");
    use_standard_library(workspace, &shell, MACOS, "check")?;
    Ok(shell)
}

/// The tools that build and run programs for ARM Linux.
pub struct ArmLinux {
    /// A shell whose Cargo commands build for ARM, and run tests under emulation.
    pub shell: Shell,
    /// A script that runs the ARM program in its first argument.
    pub emulator: PathBuf,
    /// The directory of the programs that `shell` builds.
    pub debug_dir: PathBuf,
}

pub fn arm_linux(workspace: &Workspace) -> Result<ArmLinux> {
    let shell = cross_shell(workspace, ARM_LINUX)?;
    let programs = debian::arm_compiler(workspace, &[ARM_GCC, ARM_AR])
        .context("failed to unpack the cross compiler; this step needs Debian on x86-64")?;
    let root = programs.parent().context("the cross compiler has no directory")?;
    let compiler = home(workspace).join(ARM_GCC);
    write_alias(&shell, &compiler, &[&programs.join(ARM_GCC), Path::new("--sysroot"), root])?;

    let qemu = tools::programs(workspace, "qemu-user", &[QEMU])?.join(QEMU);
    let emulator = home(workspace).join(QEMU);
    let libraries = root.join("usr/aarch64-linux-gnu");
    // QEMU's default processor has pointer authentication, which is very slow to emulate.
    let [cpu, model, prefix] = ["-cpu", "neoverse-n1", "-L"].map(Path::new);
    write_alias(&shell, &emulator, &[&qemu, cpu, model, prefix, &libraries])?;

    shell.set_var(format!("CC_{ARM_LINUX}"), &compiler);
    shell.set_var(format!("AR_{ARM_LINUX}"), programs.join(ARM_AR));
    shell.set_var("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER", &compiler);
    shell.set_var("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUNNER", &emulator);
    use_standard_library(workspace, &shell, ARM_LINUX, "build")?;
    Ok(ArmLinux { shell, emulator, debug_dir: build_dir(workspace).join(ARM_LINUX).join("debug") })
}

/// Writes a script that runs `command`, followed by the script's own arguments.
pub fn write_alias(shell: &Shell, script: &Path, command: &[&Path]) -> Result<()> {
    let quote = |word: &&Path| format!("'{}'", word.to_string_lossy().replace('\'', r"'\''"));
    let words: Vec<String> = command.iter().map(quote).collect();
    shell.write_file(script, format!("#!/bin/sh\nexec {} \"$@\"\n", words.join(" ")))?;
    Ok(cmd!(shell, "chmod +x {script}").quiet().run()?)
}

fn home(workspace: &Workspace) -> PathBuf {
    workspace.target.join("platforms")
}

fn build_dir(workspace: &Workspace) -> PathBuf {
    home(workspace).join("build")
}

fn cross_shell(workspace: &Workspace, target: &str) -> Result<Shell> {
    let shell = workspace.shell()?;
    shell.set_var("CARGO_BUILD_TARGET", target);
    shell.set_var("CARGO_TARGET_DIR", build_dir(workspace));
    shell.set_var("CARGO_INCREMENTAL", "0");
    shell.set_var("RUSTC_WORKSPACE_WRAPPER", "");
    Ok(shell)
}

/// Makes `shell` use a standard library for `target`. The Cargo command `action` compiles it once.
fn use_standard_library(
    workspace: &Workspace,
    shell: &Shell,
    target: &str,
    action: &str,
) -> Result<()> {
    let compiler = cmd!(shell, "rustc --version").read()?;
    let version = compiler.split(' ').nth(1).context("rustc reports no version")?;
    let sysroot = home(workspace).join(format!("rust-{version}"));
    let target_dir = shell.create_dir(sysroot.join("lib/rustlib").join(target))?;
    let libraries = target_dir.join("lib");
    if !libraries.exists() {
        let source = tools::conda_forge(workspace, "rust-src", &format!("rust-src={version}"))
            .context("failed to install Rust's source; this step needs micromamba")?;
        let manifest = source.join("lib/rustlib/src/rust/library/sysroot/Cargo.toml");
        let build = target_dir.join("build");
        let flags = ["-Zforce-unstable-if-unmarked", "-Cmetadata=sysroot", "--cap-lints=allow"];
        cmd!(shell, "cargo {action} --locked --release --manifest-path {manifest}")
            .args(["--features", "backtrace,panic-unwind"])
            .env("CARGO_TARGET_DIR", &build)
            .env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "1")
            .env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"))
            // The library uses unstable features. Danube itself is compiled without them.
            .env("RUSTC_BOOTSTRAP", "1")
            .run()?;
        // Each crate has directories of its own, and the library appears only once it is whole.
        let collected = shell.create_dir(build.join("collected"))?;
        for package in shell.read_dir(build.join(target).join("release/build"))? {
            for unit in shell.read_dir(package)? {
                let outputs = shell.read_dir(unit.join("out")).unwrap_or_default();
                for library in outputs.iter().filter(|path| is_library(path)) {
                    shell.copy_file(library, &collected)?;
                }
            }
        }
        std::fs::rename(collected, &libraries)?;
        shell.remove_path(build)?;
    }
    // With an explicit target, Cargo does not apply these flags to build scripts and macros.
    shell.set_var("CARGO_ENCODED_RUSTFLAGS", format!("--sysroot={}", sysroot.display()));
    Ok(())
}

fn is_library(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "rlib" || extension == "rmeta")
}
