//! Steps `clippy` and `fence`.
//!
//! `crates/core/clippy.toml` forbids clocks, randomness, threads and I/O. A mistyped path there
//! would silently forbid nothing, so `fence` lints a probe crate that uses each forbidden API.

use crate::workspace::Workspace;
use anyhow::{Result, bail};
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

/// Runs clippy on all targets of the workspace and treats warnings as errors.
pub fn run(workspace: &Workspace) -> Result<()> {
    let shell = workspace.shell()?;
    cmd!(shell, "cargo clippy --locked --workspace --all-targets -- -D warnings").run()?;
    Ok(())
}

/// Lints and then builds all targets of a small workspace with many dependencies.
///
/// `cargo clippy` would check every dependency, in addition to the build that compiles it. With
/// clippy's driver as the compiler of the workspace's own crates, the two share the dependencies.
pub fn lint_and_build(shell: &Shell) -> Result<()> {
    let build = || cmd!(shell, "cargo build --locked --all-targets");
    build()
        .env("RUSTC_WORKSPACE_WRAPPER", "clippy-driver")
        .env("CLIPPY_ARGS", "-Dwarnings")
        .run()?;
    Ok(build().run()?)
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
    let output = cmd!(shell, "cargo clippy --offline --message-format short")
        .env("CLIPPY_CONF_DIR", workspace.root.join("crates/core"))
        .env("CARGO_TARGET_DIR", probe.join("target"))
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
