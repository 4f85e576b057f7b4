//! Captures the commit, compiler, target and build date that `danube version --json` reports, and
//! chooses the linker's options.
//!
//! The date comes only from `SOURCE_DATE_EPOCH`, so that builds are reproducible.

use std::path::PathBuf;
use std::process::Command;

/// Makes the linker merge functions with the same machine code. GNU ld has no such option.
const FOLD_IDENTICAL_CODE: &str = "-Wl,--icf=all";

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rerun-if-env-changed=DANUBE_COMMIT");
    println!("cargo:rerun-if-env-changed=SOURCE_DATE_EPOCH");
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    // Only release builds embed the commit; debug builds would be recompiled after every commit.
    let is_release = variable("PROFILE").as_deref() == Some("release");
    let commit = variable("DANUBE_COMMIT").or_else(|| if is_release { commit() } else { None });
    let rustc = variable("RUSTC").and_then(|rustc| output(&rustc, &["--version"]));
    set_build_env("BUILD_INFO_COMMIT", commit);
    set_build_env("BUILD_INFO_RUSTC", rustc);
    set_build_env("BUILD_INFO_TARGET", variable("TARGET"));
    set_build_env("BUILD_INFO_EPOCH", variable("SOURCE_DATE_EPOCH"));
    // A position-independent debug binary spends a quarter of a short command on its 400,000
    // relocations, and the tests start it thousands of times.
    if !is_release && variable("TARGET").is_some_and(|target| target.ends_with("-linux-gnu")) {
        println!("cargo:rustc-link-arg-bins=-no-pie");
    }
    if is_release && linker_accepts(FOLD_IDENTICAL_CODE).unwrap_or(false) {
        println!("cargo:rustc-link-arg-bins={FOLD_IDENTICAL_CODE}");
    }
}

/// Returns whether an empty program links with `argument`, with this build's linker and flags.
fn linker_accepts(argument: &str) -> Option<bool> {
    let directory = PathBuf::from(std::env::var_os("OUT_DIR")?);
    let source = directory.join("empty.rs");
    std::fs::write(&source, "fn main() {}").ok()?;
    let mut rustc = Command::new(std::env::var_os("RUSTC")?);
    rustc.arg(source).arg("--out-dir").arg(directory);
    rustc.arg("--target").arg(std::env::var_os("TARGET")?);
    if let Ok(linker) = std::env::var("RUSTC_LINKER") {
        rustc.arg(format!("-Clinker={linker}"));
    }
    let flags = std::env::var("CARGO_ENCODED_RUSTFLAGS").unwrap_or_default();
    rustc.args(flags.split('\x1f').filter(|flag| !flag.is_empty()));
    rustc.arg(format!("-Clink-arg={argument}"));
    Some(rustc.output().ok()?.status.success())
}

/// `cargo run` also passes the variable to the program, so its name must not begin with `DANUBE_`.
/// The broker would warn that it matches no configuration key.
fn set_build_env(name: &str, value: Option<String>) {
    println!("cargo:rustc-env={name}={}", value.unwrap_or_default());
}

/// Returns the checked-out commit, or `None` without git or a checkout.
fn commit() -> Option<String> {
    // Rerun the script when another commit is checked out, which changes these files.
    for file in ["HEAD", "logs/HEAD"] {
        let path = output("git", &["rev-parse", "--git-path", file])?;
        if std::path::Path::new(&path).exists() {
            println!("cargo:rerun-if-changed={path}");
        }
    }
    output("git", &["rev-parse", "HEAD"])
}

fn output(program: &str, arguments: &[&str]) -> Option<String> {
    let result = Command::new(program).args(arguments).output().ok()?;
    let text = String::from_utf8(result.stdout).ok()?;
    (result.status.success() && !text.trim().is_empty()).then(|| text.trim().to_owned())
}
