//! Runs Rust, Python and TypeScript tests: those that `verify --test` selects, or else all but the
//! [long ones](long_tests).
//!
//! A step may run several test commands, so only the runner of all steps can tell that `--test` has
//! matched nothing.

use super::long_tests;
use crate::node::Node;
use crate::runner::TestFilter;
use anyhow::{Result, bail};
use std::path::Path;
use std::process::{Command, Stdio};
use xshell::{Cmd, Shell, cmd};

/// The exit code with which `select_tests.py` reports that it has selected no test.
const NO_PYTHON_TESTS: i32 = 5;
pub const TYPESCRIPT_SUFFIX: &str = ".test.js";

/// Runs the `cargo test` command that `cargo_test` returns, which must not contain `--`.
pub fn rust<'a>(cargo_test: impl Fn() -> Cmd<'a>) -> Result<()> {
    rust_without(cargo_test, &[])
}

/// Runs Rust tests as [`rust`] does, except those whose names contain one of `without`.
pub fn rust_without<'a>(cargo_test: impl Fn() -> Cmd<'a>, without: &[&str]) -> Result<()> {
    let Some(filter) = TestFilter::current() else {
        let skipped = [without, &long_tests::of_current_step()].concat();
        return Ok(cargo_test().arg("--").args(skip_flags(&skipped)).run()?);
    };
    if rust_matching(cargo_test, &filter.text, without)? {
        filter.record_match()?;
    }
    Ok(())
}

/// Runs the tests whose names contain `text` and none of `without`, and returns whether there are
/// any.
pub fn rust_matching<'a>(
    cargo_test: impl Fn() -> Cmd<'a>,
    text: &str,
    without: &[&str],
) -> Result<bool> {
    let matching = || cargo_test().args(["--quiet", "--", text]).args(skip_flags(without));
    let list = matching().arg("--list").read()?;
    let has_tests = list.lines().any(|line| line.ends_with(": test"));
    if has_tests {
        matching().run()?;
    }
    Ok(has_tests)
}

fn skip_flags<'a>(names: &[&'a str]) -> Vec<&'a str> {
    names.iter().flat_map(|name| ["--skip", name]).collect()
}

/// Runs `unittest` with `arguments`.
pub fn python(shell: &Shell, python: &Path, arguments: &[&str]) -> Result<()> {
    python_with_filter(shell, python, arguments, TestFilter::current().as_ref())
}

fn python_with_filter(
    shell: &Shell,
    python: &Path,
    arguments: &[&str],
    filter: Option<&TestFilter>,
) -> Result<()> {
    eprintln!("$ {} -m unittest {}", python.display(), arguments.join(" "));
    let script = include_str!("select_tests.py");
    let selection = match filter {
        Some(filter) => vec![format!("--only={}", filter.text)],
        None => long_tests::of_current_step().iter().map(|name| format!("--long={name}")).collect(),
    };
    let unittest = cmd!(shell, "{python} -c {script} {arguments...} -v {selection...}");
    let status = Command::from(unittest).stdin(Stdio::null()).status()?;
    match (status.code(), filter) {
        (Some(0), Some(filter)) => filter.record_match(),
        (Some(0), None) | (Some(NO_PYTHON_TESTS), Some(_)) => Ok(()),
        (Some(NO_PYTHON_TESTS), None) => bail!("unittest found no tests"),
        _ => bail!("the Python tests failed ({status})"),
    }
}

/// Runs test `files` of the package in the shell's directory.
/// A filter that is the name of a file selects all tests in it.
pub fn typescript(shell: &Shell, node: &Node, files: &[&str]) -> Result<()> {
    let Node { program, npm } = node;
    let npm_test = cmd!(shell, "{program} {npm} test --");
    let Some(filter) = TestFilter::current() else { return Ok(npm_test.args(files).run()?) };
    if files.contains(&filter.text.as_str()) {
        npm_test.arg(&filter.text).run()?;
        return filter.record_match();
    }
    let report = shell.current_dir().join("selected.tap");
    npm_test
        .arg(format!("--test-name-pattern={}", pattern_of(&filter.text)))
        // Node.js pairs reporters and destinations in order, so `stdout` is for the reporter that
        // `test/run.js` sets.
        .args(["--test-reporter-destination=stdout", "--test-reporter=tap"])
        .arg(format!("--test-reporter-destination={}", report.display()))
        .args(files)
        .run()?;
    if reports_a_test(&shell.read_file(report)?) {
        filter.record_match()?;
    }
    Ok(())
}

/// Returns the JavaScript regular expression that matches `text` literally.
fn pattern_of(text: &str) -> String {
    let mut pattern = String::new();
    for character in text.chars() {
        if character.is_ascii_punctuation() {
            pattern.push('\\');
        }
        pattern.push(character);
    }
    pattern
}

/// Returns whether a TAP report has a test. Node.js reports a file without any as a passed test.
fn reports_a_test(tap: &str) -> bool {
    tap.lines().any(|line| line.starts_with("# Subtest: ") && !line.ends_with(TYPESCRIPT_SUFFIX))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE: &str = "
import unittest
class Sample(unittest.TestCase):
    def test_good(self): pass
    def test_bad(self): raise ValueError('this test fails on purpose')
";

    #[test]
    fn python_tests_are_selected_and_no_failure_is_hidden() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let shell = Shell::new()?;
        shell.change_dir(dir.path());
        shell.write_file("test_sample.py", SAMPLE)?;
        let python = Path::new("python3");
        let run_all = |arguments: &[&str]| python_with_filter(&shell, python, arguments, None);
        let has_matched = |text: &str| -> Result<bool> {
            let filter = TestFilter::new(text.to_owned(), dir.path().join("matched"))?;
            python_with_filter(&shell, python, &["discover"], Some(&filter))?;
            Ok(filter.has_matched())
        };
        assert!(has_matched("Sample.test_go")?);
        assert!(!has_matched("missing")?);
        assert!(has_matched("bad").is_err());

        assert!(run_all(&["discover"]).is_err());
        run_all(&["test_sample", "--long=Sample.test_b"])?;
        assert!(run_all(&["discover", "--pattern", "missing*.py"]).is_err());
        shell.write_file("test_broken.py", "import missing")?;
        assert!(has_matched("good").is_err(), "a module that cannot be imported may have a match");
        Ok(())
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_python_test_that_hangs_is_named_and_its_processes_are_killed() -> Result<()> {
        const HANGING: &str = "
import subprocess, unittest
class Sample(unittest.TestCase):
    def test_hangs(self): subprocess.run(['sleep', '3600'])
";
        let dir = tempfile::tempdir()?;
        let shell = Shell::new()?;
        shell.change_dir(dir.path());
        shell.write_file("test_sample.py", HANGING)?;
        let script = include_str!("select_tests.py");
        let run = cmd!(shell, "python3 -c {script} discover").env("DANUBE_TEST_LIMIT_S", "10");
        // `sleep` shares the pipes, so this returns only once it has been killed.
        let output = run.quiet().ignore_status().output()?;
        let errors = String::from_utf8(output.stderr)?;
        assert!(!output.status.success());
        assert!(errors.contains("Sample.test_hangs has not ended within 10 s"), "{errors}");
        assert!(errors.contains("line 4 in test_hangs"), "{errors}");
        Ok(())
    }

    #[test]
    fn a_typescript_file_without_a_selected_test_is_no_match() {
        assert!(!reports_a_test("# Subtest: steps.test.js\nok 1 - steps.test.js\n# pass 1\n"));
        assert!(reports_a_test("# Subtest: a step runs\nok 1 - a step runs\n# pass 1\n"));
        assert_eq!(pattern_of("/a (b)/"), r"\/a \(b\)\/");
    }
}
