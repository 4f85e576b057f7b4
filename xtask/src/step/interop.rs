//! Steps that test the debug binary with external programs: the upstream clients, a browser,
//! Prometheus, S3 and Valkey servers, and deployment tools. Also the steps for the Python code.
//!
//! The tests are under `interop/` and `python/`, and find the binary through `DANUBE_BIN`. Each
//! `setup_` function installs the tools of a step ahead of the test phase.

use super::{build, clippy, lakehouse, test_command, tools};
use crate::runner::TestFilter;
use crate::workspace::Workspace;
use anyhow::Result;
use std::path::{Path, PathBuf};
use xshell::{Shell, cmd};

/// Rounds of the storage failure test in `verify`: the fewest that include each kind of round.
const STORAGE_ROUNDS: u32 = 16;
/// The directory, under the main target directory, for the builds with the upstream Rust client.
const RUST_CLIENT_TARGET: &str = "interop-rust";

/// Returns a shell in the given directory of the checkout, with `DANUBE_BIN` set.
fn test_shell(workspace: &Workspace, dir: &str) -> Result<Shell> {
    let shell = workspace.shell()?;
    shell.change_dir(dir);
    shell.set_var("DANUBE_BIN", build::debug_binary(workspace));
    Ok(shell)
}

fn unittest(shell: &Shell, python: &Path) -> Result<()> {
    test_command::python(shell, python, &["discover"])
}

/// Sets the length of the randomised tests, unless the user has set `DANUBE_TEST_ROUNDS`.
pub fn set_default_rounds(shell: &Shell, rounds: u32) {
    if shell.var_os("DANUBE_TEST_ROUNDS").is_none() {
        shell.set_var("DANUBE_TEST_ROUNDS", rounds.to_string());
    }
}

fn ruff_python(workspace: &Workspace) -> Result<PathBuf> {
    tools::virtualenv(workspace, "ruff", "xtask/ruff")
}

pub fn setup_ruff(workspace: &Workspace) -> Result<()> {
    ruff_python(workspace).map(drop)
}

/// Checks the lints and the formatting of the Python files that `ruff.toml` selects.
pub fn ruff(workspace: &Workspace) -> Result<()> {
    let shell = workspace.shell()?;
    let python = ruff_python(workspace)?;
    cmd!(shell, "{python} -m ruff check --no-cache").run()?;
    Ok(cmd!(shell, "{python} -m ruff format --check --no-cache").run()?)
}

fn rust_client_shell(workspace: &Workspace) -> Result<Shell> {
    let shell = test_shell(workspace, "interop/rust")?;
    // The client has other dependency versions and features. In a separate target directory, its
    // build does not wait for Cargo's lock on the main one.
    shell.set_var("CARGO_TARGET_DIR", workspace.target.join(RUST_CLIENT_TARGET));
    Ok(shell)
}

pub fn rust_client(workspace: &Workspace) -> Result<()> {
    let shell = rust_client_shell(workspace)?;
    test_command::rust(|| cmd!(shell, "cargo test --locked"))
}

fn connectors_shell(workspace: &Workspace) -> Result<Shell> {
    let shell = rust_client_shell(workspace)?;
    // The connectors share most dependencies with the Rust client, and so its target directory.
    shell.change_dir(workspace.root.join("interop/connect"));
    clippy::lint_while_compiling(workspace, &shell);
    Ok(shell)
}

pub fn setup_connectors(workspace: &Workspace) -> Result<()> {
    clippy::lint(&connectors_shell(workspace)?)
}

pub fn connectors(workspace: &Workspace) -> Result<()> {
    let shell = connectors_shell(workspace)?;
    // The connector framework briefly binds a port on all interfaces, so run the tests in a network
    // namespace with only loopback where possible.
    let isolated = |script: &str| cmd!(shell, "unshare --map-root-user --net sh -c {script} sh");
    if isolated("ip link set lo up").quiet().ignore_stderr().run().is_ok() {
        return test_command::rust(|| isolated(r#"ip link set lo up && cargo test --frozen "$@""#));
    }
    test_command::rust(|| cmd!(shell, "cargo test --locked"))
}

pub fn setup_python_client(workspace: &Workspace) -> Result<()> {
    tools::client_python(workspace).map(drop)
}

pub fn python_client(workspace: &Workspace) -> Result<()> {
    unittest(&test_shell(workspace, "interop/python")?, &tools::client_python(workspace)?)
}

/// Returns a Python interpreter that has the packages in `python/requirements.txt`.
pub fn tasks_python(workspace: &Workspace) -> Result<PathBuf> {
    tools::virtualenv(workspace, "python-tasks", "python")
}

/// Builds the `danube-tasks` wheel and installs it, so that the tests use the packaged code.
pub fn setup_python_tasks(workspace: &Workspace) -> Result<()> {
    let shell = test_shell(workspace, "python")?;
    let python = tasks_python(workspace)?;
    let dist = workspace.target.join("python-tasks/dist");
    shell.remove_path(&dist)?;
    cmd!(shell, "{python} -m build --no-isolation --outdir {dist}").run()?;
    cmd!(shell, "{python} -m pip install --quiet --find-links {dist} danube-tasks")
        .args(["--no-index", "--no-deps", "--force-reinstall", "--disable-pip-version-check"])
        .run()?;
    Ok(())
}

/// Type-checks the source of the `danube-tasks` package and runs its tests and examples.
pub fn python_tasks(workspace: &Workspace) -> Result<()> {
    let shell = test_shell(workspace, "python")?;
    let python = tasks_python(workspace)?;
    if TestFilter::current().is_none() {
        let cache = workspace.target.join("python-tasks/mypy");
        cmd!(shell, "{python} -m mypy --cache-dir {cache} src tests/typed_calls.py").run()?;
    }
    test_command::python(&shell, &python, &["discover", "-s", "tests"])
}

/// A Python test suite whose tools are installed and whose environment variables are set.
struct PythonSuite {
    shell: Shell,
    python: PathBuf,
}

impl PythonSuite {
    /// Prepares the suite in `interop/NAME` with the packages of its `requirements.txt`.
    fn new(workspace: &Workspace, name: &str) -> Result<PythonSuite> {
        let dir = format!("interop/{name}");
        let python = tools::virtualenv(workspace, &format!("interop-{name}"), &dir)?;
        let shell = test_shell(workspace, &dir)?;
        shell.set_var("PYTHONPATH", workspace.root.join("interop/common"));
        Ok(PythonSuite { shell, python })
    }

    /// Also installs the packages of the suite's `package.json`.
    fn with_node_modules(workspace: &Workspace, name: &str) -> Result<PythonSuite> {
        let suite = PythonSuite::new(workspace, name)?;
        let install_dir = workspace.target.join(format!("interop-{name}"));
        let node = tools::node(workspace)?;
        node.install(&suite.shell, &install_dir)?;
        suite.shell.set_var("NODE", node.program);
        suite.shell.set_var("NODE_PATH", install_dir.join("node_modules"));
        Ok(suite)
    }

    fn run_rounds(&self, rounds: u32) -> Result<()> {
        set_default_rounds(&self.shell, rounds);
        self.run()
    }

    fn run(&self) -> Result<()> {
        unittest(&self.shell, &self.python)
    }
}

fn mcp_suite(workspace: &Workspace) -> Result<PythonSuite> {
    let suite = PythonSuite::new(workspace, "mcp")?;
    let install_dir = workspace.target.join("interop-mcp");
    let inspector = "node_modules/@modelcontextprotocol/inspector/clients/launcher/build/index.js";
    let node = tools::node(workspace)?;
    node.install(&suite.shell, &install_dir)?;
    suite.shell.set_var("NODE", node.program);
    suite.shell.set_var("MCP_INSPECTOR", install_dir.join(inspector));
    Ok(suite)
}

pub fn setup_mcp_client(workspace: &Workspace) -> Result<()> {
    mcp_suite(workspace).map(drop)
}

pub fn mcp_client(workspace: &Workspace) -> Result<()> {
    mcp_suite(workspace)?.run()
}

fn http_suite(workspace: &Workspace) -> Result<PythonSuite> {
    let suite = PythonSuite::new(workspace, "http")?;
    let node = tools::node(workspace)?;
    let install_dir = workspace.target.join("interop-http");
    node.install(&suite.shell, &install_dir)?;
    node.add_to_path(&suite.shell)?;
    suite.shell.set_var("NPM_HOME", install_dir);
    Ok(suite)
}

pub fn setup_http(workspace: &Workspace) -> Result<()> {
    http_suite(workspace).map(drop)
}

pub fn http(workspace: &Workspace) -> Result<()> {
    http_suite(workspace)?.run()
}

fn sqs_suite(workspace: &Workspace) -> Result<PythonSuite> {
    PythonSuite::with_node_modules(workspace, "sqs")
}

/// Returns a Python interpreter with an old boto3, which speaks the Query protocol of SQS.
fn sqs_query_python(workspace: &Workspace) -> Result<PathBuf> {
    tools::virtualenv(workspace, "interop-sqs-query", "interop/sqs/query")
}

pub fn setup_sqs(workspace: &Workspace) -> Result<()> {
    sqs_query_python(workspace)?;
    sqs_suite(workspace).map(drop)
}

pub fn sqs(workspace: &Workspace) -> Result<()> {
    let suite = sqs_suite(workspace)?;
    suite.run()?;
    let python = sqs_query_python(workspace)?;
    test_command::python(&suite.shell, &python, &["query.test_query"])
}

pub fn setup_twins(workspace: &Workspace) -> Result<()> {
    PythonSuite::new(workspace, "twins").map(drop)
}

/// Runs `interop/twins`, which compares a standalone broker with a cluster: the unit tests of its
/// checks, and then a few short random series of operations.
pub fn twins(workspace: &Workspace) -> Result<()> {
    let PythonSuite { shell, python } = PythonSuite::new(workspace, "twins")?;
    unittest(&shell, &python)?;
    if TestFilter::current().is_none() {
        cmd!(shell, "{python} -m twins --stories 43 --length 6 --shorten 2").run()?;
    }
    Ok(())
}

pub fn twins_operations(workspace: &Workspace, binary: &Path, operations: &str) -> Result<()> {
    let PythonSuite { shell, python } = PythonSuite::new(workspace, "twins")?;
    shell.set_var("DANUBE_BIN", binary);
    Ok(cmd!(shell, "{python} -m twins --operations {operations}").run()?)
}

fn edge_suite(workspace: &Workspace) -> Result<PythonSuite> {
    let suite = PythonSuite::with_node_modules(workspace, "edge")?;
    tools::mosquitto_clients(&suite.shell)?;
    Ok(suite)
}

pub fn setup_docs(workspace: &Workspace) -> Result<()> {
    tools::mosquitto_clients(&workspace.shell()?)?;
    tools::postgres(workspace)?;
    setup_python_tasks(workspace)
}

pub fn setup_edge(workspace: &Workspace) -> Result<()> {
    edge_suite(workspace).map(drop)
}

pub fn edge(workspace: &Workspace) -> Result<()> {
    edge_suite(workspace)?.run()
}

pub fn edge_rounds(workspace: &Workspace, rounds: u32) -> Result<()> {
    edge_suite(workspace)?.run_rounds(rounds)
}

fn lakehouse_suite(workspace: &Workspace) -> Result<PythonSuite> {
    let suite = PythonSuite::new(workspace, "lakehouse")?;
    suite.shell.set_var("DANUBE_LAKEHOUSE_BIN", lakehouse::debug_binary(workspace));
    Ok(suite)
}

pub fn setup_lakehouse(workspace: &Workspace) -> Result<()> {
    lakehouse_suite(workspace).map(drop)
}

pub fn lakehouse(workspace: &Workspace) -> Result<()> {
    lakehouse::unit_tests(workspace)?;
    lakehouse_suite(workspace)?.run()
}

pub fn lakehouse_rounds(workspace: &Workspace, rounds: u32) -> Result<()> {
    lakehouse_suite(workspace)?.run_rounds(rounds)
}

fn browser_suite(workspace: &Workspace) -> Result<PythonSuite> {
    let suite = PythonSuite::new(workspace, "browser")?;
    suite.shell.set_var("DANUBE_CHROMIUM", tools::chromium(&suite.shell)?);
    Ok(suite)
}

pub fn setup_browser(workspace: &Workspace) -> Result<()> {
    browser_suite(workspace).map(drop)
}

pub fn browser(workspace: &Workspace) -> Result<()> {
    browser_suite(workspace)?.run()
}

fn storage_suite(workspace: &Workspace) -> Result<PythonSuite> {
    let suite = PythonSuite::new(workspace, "storage")?;
    suite.shell.set_var("DANUBE_VALKEY", tools::valkey(workspace)?);
    Ok(suite)
}

pub fn setup_storage(workspace: &Workspace) -> Result<()> {
    storage_suite(workspace).map(drop)
}

pub fn storage(workspace: &Workspace) -> Result<()> {
    storage_rounds(workspace, STORAGE_ROUNDS)
}

/// Runs the S3 and Valkey tests with the given number of rounds of random failures.
pub fn storage_rounds(workspace: &Workspace, rounds: u32) -> Result<()> {
    storage_suite(workspace)?.run_rounds(rounds)
}

pub fn setup_deploy(workspace: &Workspace) -> Result<()> {
    tools::systemd(&PythonSuite::new(workspace, "deploy")?.shell)
}

pub fn deploy(workspace: &Workspace) -> Result<()> {
    let suite = PythonSuite::new(workspace, "deploy")?;
    suite.shell.set_var("DANUBE_LAKEHOUSE_BIN", lakehouse::debug_binary(workspace));
    suite.run()
}

pub fn setup_prometheus(workspace: &Workspace) -> Result<()> {
    tools::prometheus(workspace).map(drop)
}

/// Tests the alert rules and dashboard queries on a Prometheus server that scrapes a broker.
pub fn prometheus(workspace: &Workspace) -> Result<()> {
    let shell = test_shell(workspace, "interop/observability")?;
    shell.set_var("DANUBE_LAKEHOUSE_BIN", lakehouse::debug_binary(workspace));
    shell.set_var("PROMETHEUS_BIN", tools::prometheus(workspace)?);
    unittest(&shell, Path::new("python3"))
}
