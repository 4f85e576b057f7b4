//! Builds the brokers of earlier releases from the git history.

use std::process::Command;
use std::sync::{Mutex, PoisonError};

/// Commit of the last release.
const PREVIOUS: &str = "e5eacec032617a236f419d0232335a57fc01fdfd";
/// Commit of the last release that moves a queue apart from its results and steps.
const LAST_AT_LEVEL_20: &str = "e7afb8c6f804d3513c091eb408e92b27bd5420e9";

pub(super) fn previous_binary() -> String {
    binary_of(PREVIOUS)
}

pub(super) fn binary_below_level_21() -> String {
    binary_of(LAST_AT_LEVEL_20)
}

/// `cargo xtask verify` runs this test by name before the others, so that the compiler does not
/// compete with tests that have timeouts.
#[test]
fn previous_release_builds() {
    assert!(std::path::Path::new(&previous_binary()).is_file());
}

/// Returns the path of the binary of `release`, or of the release that `DANUBE_TEST_UPGRADE_FROM`
/// names, from 829d86ec on. Its build takes several minutes; later runs reuse it.
fn binary_of(release: &str) -> String {
    static BUILDING: Mutex<()> = Mutex::new(());
    let _alone = BUILDING.lock().unwrap_or_else(PoisonError::into_inner);
    let commit = std::env::var("DANUBE_TEST_UPGRADE_FROM").unwrap_or_else(|_| release.to_owned());
    let binary = format!("{}/danube-{commit}", env!("CARGO_TARGET_TMPDIR"));
    let build = r#"set -e
        [ -x "$1" ] && exit
        echo "building the previous version, $0" >&2
        mkdir -p "$1.source"
        git -C ../.. archive "$0" | tar -xm -C "$1.source"
        # With today's profiles, features and build directory, most dependencies are compiled already.
        git show "$0:Cargo.toml" | sed '/^\[profile/,$d' > "$1.source/Cargo.toml"
        sed -e '/^\[profile/,$!d' -e '/^danube-/d' ../../Cargo.toml >> "$1.source/Cargo.toml"
        export CARGO_BUILD_BUILD_DIR="${1%/tmp/*}"
        # Cargo hashes this wrapper into its file names, so the old crates do not replace today's.
        export RUSTC_WORKSPACE_WRAPPER="$1.source/wrapper"
        # Unwinding code would be a fifth of their build time.
        printf '#!/bin/sh\nexec "$@" -C panic=abort\n' > "$RUSTC_WORKSPACE_WRAPPER"
        chmod +x "$RUSTC_WORKSPACE_WRAPPER"
        export CARGO_PROFILE_DEV_DEBUG_ASSERTIONS=false
        # As in .cargo/config.toml, which the source does not see outside the checkout.
        export RUSTFLAGS="${RUSTFLAGS---cap-lints=warn}"
        features="$PWD/../../xtask/workspace-hack/Cargo.toml"
        cd "$1.source"
        cargo fetch --quiet --locked
        # The features of this member count only with `--workspace`.
        cp "$features" xtask/workspace-hack/Cargo.toml
        nice cargo build --quiet --offline --workspace --bin danube --target-dir target
        mv target/debug/danube "$1"
        rm -r "$1.source""#;
    let mut command = Command::new("sh");
    // The build script of `ring` watches these variables, which Cargo sets for a test. With them,
    // this build would make Cargo compile `ring` and most of the workspace a second time.
    let watched = ["CARGO_MANIFEST_", "CARGO_PKG_", "OUT_DIR"];
    for (name, _) in std::env::vars_os() {
        if watched.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    let built = command.args(["-c", build, &commit, &binary]).status();
    assert!(
        built.expect("sh is installed").success(),
        "failed to build the previous version; in a shallow clone, run git fetch --unshallow"
    );
    binary
}
