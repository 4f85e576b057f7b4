//! Tests that `cargo xtask compare` refuses bad arguments before it builds or installs anything.

use std::process::Command;
use test_limit as _;

#[test]
fn bad_arguments_are_refused_and_nothing_is_written() -> anyhow::Result<()> {
    let target = tempfile::tempdir()?;
    for (arguments, expected) in [
        (&["kafka"][..], "possible values: standalone"),
        (&["--rounds", "0"], "invalid value '0'"),
        (&["--binary", "no-such-file"], "cannot find no-such-file"),
        (&["--exporter-binary", "no-such-file"], "cannot find no-such-file"),
    ] {
        let output = Command::new(env!("CARGO_BIN_EXE_xtask"))
            .arg("compare")
            .args(arguments)
            .env("CARGO_TARGET_DIR", target.path())
            .env("NO_COLOR", "1")
            .output()?;
        let error = String::from_utf8(output.stderr)?;
        assert!(!output.status.success() && error.contains(expected), "{error}");
    }
    assert!(!target.path().join("compare").exists() && !target.path().join("release").exists());
    Ok(())
}
