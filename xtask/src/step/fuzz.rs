//! Step `fuzz`: builds the libFuzzer targets in `fuzz/` with the stable toolchain and runs them.
//!
//! Only sanitizers need a nightly compiler, and this workspace forbids unsafe code. New inputs and
//! crashes are saved under the target directory; the corpus in the checkout is only read.

use crate::runner::seed;
use crate::workspace::Workspace;
use anyhow::{Context, Result, bail};
use xshell::cmd;

/// Compiler flags that add libFuzzer's coverage instrumentation and keep debug assertions on.
const RUSTFLAGS: [&str; 8] = [
    "--cfg=fuzzing",
    "-Cpasses=sancov-module",
    "-Cllvm-args=-sanitizer-coverage-level=4",
    "-Cllvm-args=-sanitizer-coverage-inline-8bit-counters",
    "-Cllvm-args=-sanitizer-coverage-pc-table",
    "-Cllvm-args=-sanitizer-coverage-trace-compares",
    "-Cdebug-assertions",
    "-Coverflow-checks",
];

pub fn short(workspace: &Workspace) -> Result<()> {
    run(workspace, 5)
}

pub fn long(workspace: &Workspace) -> Result<()> {
    run(workspace, 60)
}

fn run(workspace: &Workspace, seconds_per_target: u32) -> Result<()> {
    let shell = workspace.shell()?;
    shell.change_dir(workspace.root.join("fuzz"));
    let build_dir = workspace.target.join("fuzz");
    // With an explicit `--target`, build scripts and proc macros are not instrumented.
    let host = cmd!(shell, "rustc --print host-tuple").quiet().read()?;
    cmd!(shell, "cargo build --release --locked --bins --target {host} --target-dir {build_dir}")
        .env("RUSTFLAGS", RUSTFLAGS.join(" "))
        .run()
        .context(
            "failed to build the fuzz targets; if fuzz/Cargo.lock is out of date, run \
             `cargo update --workspace` in fuzz/",
        )?;

    let sources = shell.read_dir("fuzz_targets")?;
    let targets: Vec<&str> = sources.iter().filter_map(|path| path.file_stem()?.to_str()).collect();
    if targets.is_empty() {
        bail!("fuzz/fuzz_targets has no target");
    }
    let findings = workspace.target.join("fuzz-found");
    for target in targets {
        let fuzzer = build_dir.join(&host).join("release").join(target);
        // libFuzzer writes new inputs to the first directory and only reads the second.
        let new_inputs = shell.create_dir(findings.join(target))?;
        cmd!(shell, "{fuzzer} {new_inputs} corpus/{target} -verbosity=0 -print_final_stats=1")
            .arg(format!("-seed={}", seed()?))
            .arg(format!("-max_total_time={seconds_per_target}"))
            .arg(format!("-artifact_prefix={}/{target}-", findings.display()))
            .run()
            .with_context(|| {
                format!("fuzz target `{target}` failed; the input is in {}", findings.display())
            })?;
    }
    Ok(())
}
