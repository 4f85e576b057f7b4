//! Steps `clippy` and `fence`.
//!
//! `crates/core/clippy.toml` forbids clocks, randomness, threads and I/O. A mistyped path there
//! would silently forbid nothing, so `fence` lints a probe crate that uses each forbidden API.

use crate::workspace::Workspace;
use anyhow::{Result, bail};
use std::path::Path;
use xshell::{Cmd, Shell, cmd};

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

/// Runs clippy on all targets of the main workspace.
pub fn run(workspace: &Workspace) -> Result<()> {
    Ok(lint(workspace, &workspace.shell()?, &workspace.target).run()?)
}

/// Returns a command that lints all targets of the Cargo workspace in the shell's directory, and
/// treats warnings as errors.
///
/// The result is that of `cargo clippy --workspace --all-targets -- -D warnings`. That command
/// would type-check every dependency a second time, while this one uses the debug build of the
/// dependencies in `build_dir`.
pub fn lint<'a>(workspace: &Workspace, shell: &'a Shell, build_dir: &Path) -> Cmd<'a> {
    cmd!(shell, "cargo build --locked --workspace --all-targets")
        .env("RUSTC_WORKSPACE_WRAPPER", workspace.root.join("xtask/lint-wrapper.sh"))
        .env("CARGO_BUILD_BUILD_DIR", build_dir)
        // The wrapper's empty outputs must not replace the real programs.
        .env("CARGO_TARGET_DIR", build_dir.join("lint"))
}

/// Checks that the clippy configuration of `crates/core` rejects every forbidden API.
pub fn fence(workspace: &Workspace) -> Result<()> {
    let shell = workspace.shell()?;
    let probe = workspace.target.join("fence-probe");
    shell.remove_path(&probe)?;
    shell.create_dir(probe.join("src"))?;
    shell.write_file(
        probe.join("Cargo.toml"),
        "[package]\nname = \"fence-probe\"\nversion = \"0.0.0\"\nedition = \"2024\"\n[workspace]\n",
    )?;
    let body: String = FORBIDDEN.iter().map(|(_, line)| format!("    {line}\n")).collect();
    shell.write_file(probe.join("src/lib.rs"), format!("pub fn probe() {{\n{body}}}\n"))?;
    shell.change_dir(&probe);
    cmd!(shell, "cargo generate-lockfile --offline").run()?;
    let output = lint(workspace, &shell, &probe.join("target"))
        .arg("--message-format=short")
        .env("CLIPPY_CONF_DIR", workspace.root.join("crates/core"))
        .env("CARGO_TERM_COLOR", "never")
        .ignore_status()
        .read_stderr()?;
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
    fn a_warning_fails_in_every_kind_of_target_and_the_built_program_stays() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let workspace = Workspace { target: dir.path().join("target"), ..Workspace::find()? };
        let shell = workspace.shell()?;
        shell.change_dir(dir.path());
        let manifest = "[package]\nname = 'probe'\nedition = '2024'\n[workspace]";
        shell.write_file("Cargo.toml", manifest)?;
        let program = "fn main() { probe::greet() }";
        let files = [
            ("build.rs", "fn main() {}"),
            ("src/lib.rs", r#"pub fn greet() { println!("hello") }"#),
            ("src/bin/a-b.rs", program),
            ("examples/example.rs", program),
            ("tests/test.rs", r#"pub const PROGRAM: &str = env!("CARGO_BIN_EXE_a-b");"#),
        ];
        files.iter().try_for_each(|(path, text)| shell.write_file(path, text))?;
        cmd!(shell, "cargo build --quiet --offline").run()?;
        let lint = || lint(&workspace, &shell, &workspace.target);

        for (path, text) in files {
            shell.write_file(path, format!("{text} pub fn one() -> u8 {{ return 1; }}"))?;
            let output = lint().ignore_status().output()?;
            let errors = String::from_utf8(output.stderr)?;
            assert!(!output.status.success(), "{errors}");
            assert!(errors.contains("needless_return") && errors.contains(path), "{errors}");
            shell.write_file(path, text)?;
        }
        assert!(lint().read_stderr()?.contains("Compiling"));
        assert!(!lint().read_stderr()?.contains("Compiling"), "the result is cached");
        assert_eq!(shell.cmd(workspace.target.join("debug/a-b")).read()?, "hello");
        Ok(())
    }
}
