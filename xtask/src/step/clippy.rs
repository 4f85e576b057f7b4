//! Steps `clippy` and `purity`.
//!
//! `crates/core/clippy.toml` forbids clocks, randomness, threads and I/O. A mistyped path there
//! would silently forbid nothing, so `purity` lints a probe crate that uses each forbidden API.

use super::build;
use crate::workspace::Workspace;
use anyhow::{Result, bail};
use cargo_metadata::{CompilerMessage, Message};
use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Stdio};
use xshell::{Shell, cmd};

/// APIs that the deterministic crates must not use, each with a statement that uses it.
const FORBIDDEN: &[(&str, &str)] = &[
    ("std::time::Instant::now", "let _ = std::time::Instant::now();"),
    ("std::time::SystemTime::now", "let _ = std::time::SystemTime::now();"),
    ("std::time::Instant::elapsed", "let _ = |at: std::time::Instant| at.elapsed();"),
    ("std::time::SystemTime::elapsed", "let _ = |at: std::time::SystemTime| at.elapsed();"),
    ("std::thread::sleep", "std::thread::sleep(std::time::Duration::ZERO);"),
    ("std::thread::spawn", "let _ = std::thread::spawn(|| ());"),
    ("std::thread::Builder::spawn", "let _ = std::thread::Builder::new().spawn(|| ());"),
    ("std::thread::scope", "std::thread::scope(|_| ());"),
    ("std::hash::RandomState::new", "let _ = std::hash::RandomState::new();"),
    ("std::collections::HashMap", "let _ = std::collections::HashMap::<u8, u8>::default();"),
    ("std::collections::HashSet", "let _ = std::collections::HashSet::<u8>::default();"),
    ("std::env::var", "let _ = std::env::var(\"A\");"),
    ("std::env::var_os", "let _ = std::env::var_os(\"A\");"),
    ("std::fs::File", "let _ = std::fs::File::open(\"a\");"),
    ("std::fs::read", "let _ = std::fs::read(\"a\");"),
    ("std::fs::read_to_string", "let _ = std::fs::read_to_string(\"a\");"),
    ("std::fs::write", "let _ = std::fs::write(\"a\", \"b\");"),
    ("std::net::TcpStream", "let _ = std::net::TcpStream::connect(\"a\");"),
    ("std::net::TcpListener", "let _ = std::net::TcpListener::bind(\"a\");"),
    ("std::net::UdpSocket", "let _ = std::net::UdpSocket::bind(\"a\");"),
    ("std::process::Command", "let _ = std::process::Command::new(\"a\");"),
    ("std::process::exit", "let _ = || std::process::exit(1);"),
];

const WRAPPER_VARIABLE: &str = "RUSTC_WORKSPACE_WRAPPER";
const WRAPPER: &str = "xtask/lint-wrapper.sh";
const BUILD_ALL: &[&str] = &["build", "--all-targets"];

/// Runs clippy on all targets of the main workspace.
pub fn run(workspace: &Workspace) -> Result<()> {
    let shell = workspace.shell()?;
    // `.ci/run` sets the wrapper for `cargo test` too, so that build has the lints already.
    let is_wrapped =
        shell.var_os(WRAPPER_VARIABLE).is_some_and(|path| Path::new(&path).ends_with(WRAPPER));
    if is_wrapped {
        report(&diagnostics(&shell, BUILD_ALL)?)?;
        let build_tests = [&["test", "--no-run"][..], &build::VERIFY_TARGETS].concat();
        return report(&diagnostics(&shell, &build_tests)?);
    }
    check(&shell, &["--all-targets"])?;
    check(&shell, &[&["--profile=test"][..], &build::VERIFY_TARGETS].concat())
}

/// Runs `cargo clippy` with `arguments`, and fails on a warning. `-D warnings` would not, because
/// `.cargo/config.toml` caps all lints at warnings.
pub fn check(shell: &Shell, arguments: &[&str]) -> Result<()> {
    report(&diagnostics(shell, &[&["clippy"], arguments].concat())?)
}

/// Makes the shell's Cargo commands compile the workspace's own crates with `clippy-driver`.
///
/// That adds a tenth to their build time. A separate `cargo clippy` would add half, and also
/// type-check every dependency a second time.
pub fn lint_while_compiling(workspace: &Workspace, shell: &Shell) {
    shell.set_var(WRAPPER_VARIABLE, workspace.root.join(WRAPPER));
}

/// Builds all targets in a shell that [`lint_while_compiling`] has set up, and fails on a warning.
pub fn lint(shell: &Shell) -> Result<()> {
    report(&diagnostics(shell, BUILD_ALL)?)
}

fn report(found: &BTreeSet<String>) -> Result<()> {
    found.iter().for_each(|text| eprint!("{text}"));
    if !found.is_empty() {
        bail!("clippy reported warnings or errors; `cargo xtask fix` corrects some of them");
    }
    Ok(())
}

/// Runs a Cargo command and returns the warnings and errors. Cargo repeats those of cached crates.
fn diagnostics(shell: &Shell, command: &[&str]) -> Result<BTreeSet<String>> {
    let build = cmd!(shell, "cargo {command...} --locked --workspace --message-format=json");
    let output = Command::from(build).stderr(Stdio::inherit()).output()?;
    let mut found = BTreeSet::new();
    for message in Message::parse_stream(output.stdout.as_slice()) {
        if let Message::CompilerMessage(CompilerMessage { message, .. }) = message? {
            found.insert(message.rendered.unwrap_or(message.message));
        }
    }
    if found.is_empty() && !output.status.success() {
        bail!("the build failed ({})", output.status);
    }
    Ok(found)
}

/// Checks that the clippy configuration of `crates/core` rejects every forbidden API.
pub fn purity(workspace: &Workspace) -> Result<()> {
    let shell = workspace.shell()?;
    let probe = workspace.target.join("purity-probe");
    shell.remove_path(&probe)?;
    shell.create_dir(probe.join("src"))?;
    shell.write_file(
        probe.join("Cargo.toml"),
        "[package]\nname = \"purity-probe\"\nversion = \"0.0.0\"\nedition = \"2024\"\n\
         [workspace]\n",
    )?;
    let body: String = FORBIDDEN.iter().map(|(_, line)| format!("    {line}\n")).collect();
    shell.write_file(probe.join("src/lib.rs"), format!("pub fn probe() {{\n{body}}}\n"))?;
    shell.change_dir(&probe);
    cmd!(shell, "cargo generate-lockfile --offline").run()?;
    shell.set_var("CARGO_TARGET_DIR", probe.join("target"));
    shell.set_var("CLIPPY_CONF_DIR", workspace.root.join("crates/core"));
    lint_while_compiling(workspace, &shell);
    let output: String = diagnostics(&shell, BUILD_ALL)?.into_iter().collect();
    let unreported: Vec<&str> = FORBIDDEN
        .iter()
        .map(|(path, _)| *path)
        .filter(|path| {
            !output
                .lines()
                .any(|line| line.contains("disallowed") && line.contains(&format!("`{path}`")))
        })
        .collect();
    if !unreported.is_empty() {
        bail!(
            "crates/core/clippy.toml does not forbid {}; clippy's output was:\n{output}",
            unreported.join(", ")
        );
    }
    eprintln!("clippy rejected all {} forbidden APIs", FORBIDDEN.len());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_fails_in_every_kind_of_target_and_the_program_is_built() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let workspace = Workspace { target: dir.path().join("target"), ..Workspace::find()? };
        let shell = workspace.shell()?;
        lint_while_compiling(&workspace, &shell);
        shell.change_dir(dir.path());
        shell.write_file("Cargo.toml", "[workspace]\nmembers = ['crates/*']\nresolver = '3'")?;
        shell.change_dir(shell.create_dir("crates/probe")?);
        shell.write_file("Cargo.toml", "[package]\nname = 'probe'\nedition = '2024'")?;
        let program = "fn main() { probe::greet() }";
        let files = [
            ("build.rs", "fn main() {}"),
            ("src/lib.rs", r#"pub fn greet() { println!("hello") }"#),
            ("src/bin/a-b.rs", program),
            ("examples/example.rs", program),
            ("benches/bench.rs", ""),
            ("tests/test.rs", r#"pub const PROGRAM: &str = env!("CARGO_BIN_EXE_a-b");"#),
        ];
        files.iter().try_for_each(|(path, text)| shell.write_file(path, text))?;
        assert!(lint(&shell).is_err(), "the lock file is missing");
        cmd!(shell, "cargo generate-lockfile --offline").run()?;

        for (path, text) in files {
            shell.write_file(path, format!("{text} pub fn one() -> u8 {{ return 1; }}"))?;
            let errors: String = diagnostics(&shell, BUILD_ALL)?.into_iter().collect();
            assert!(errors.contains("needless_return") && errors.contains(path), "{errors}");
            assert!(lint(&shell).is_err(), "a cached warning still fails");
            shell.write_file(path, text)?;
        }
        lint(&shell)?;
        for command in [&["build", "--all-targets"][..], &["test", "--tests", "--no-run"]] {
            let progress = cmd!(shell, "cargo {command...}").read_stderr()?;
            assert!(!progress.contains("Compiling"), "{progress}");
        }
        assert_eq!(shell.cmd(workspace.target.join("debug/a-b")).read()?, "hello");
        Ok(())
    }
}
