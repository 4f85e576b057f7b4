//! Step `outbox`: runs `interop/outbox` on PostgreSQL and PgBouncer, and its Django tests also on
//! Django 6. Also provides a database for the pages under `docs/`.

use super::dist::npm::package_shell;
use super::{build, interop, test_command, tools, typescript};
use crate::workspace::Workspace;
use anyhow::{Context, Result, bail};
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use xshell::{Shell, cmd};

/// The tests that run on both versions of Django.
const DJANGO_TESTS: &str = "test_django*.py";

fn django6_python(workspace: &Workspace) -> Result<PathBuf> {
    let base = tools::recent_python(workspace)?;
    tools::virtualenv_of(workspace, &base, "interop-django6", "interop/outbox/django6")
}

/// Returns a shell in `interop/outbox` whose tests can start brokers and PostgreSQL.
pub fn server_shell(workspace: &Workspace) -> Result<Shell> {
    let shell = workspace.shell()?;
    shell.change_dir("interop/outbox");
    shell.set_var("DANUBE_BIN", build::debug_binary(workspace));
    shell.set_var("POSTGRES_BIN", tools::postgres(workspace)?);
    shell.set_var("PYTHONPATH", workspace.root.join("interop/common"));
    Ok(shell)
}

fn suite_shell(workspace: &Workspace) -> Result<Shell> {
    let shell = server_shell(workspace)?;
    shell.set_var("PGBOUNCER", tools::pgbouncer(workspace)?);
    Ok(shell)
}

pub fn setup_kills(workspace: &Workspace) -> Result<()> {
    suite_shell(workspace)?;
    interop::setup_python_tasks(workspace)
}

pub fn setup(workspace: &Workspace) -> Result<()> {
    setup_kills(workspace)?;
    django6_python(workspace)?;
    typescript::build_package(workspace)
}

pub fn run(workspace: &Workspace) -> Result<()> {
    let shell = suite_shell(workspace)?;
    let node = tools::node(workspace)?;
    let package = package_shell(workspace, &node)?.current_dir();
    shell.set_var("NODE_PATH", package.join("node_modules"));
    shell.set_var("TYPESCRIPT_PACKAGE", package);
    shell.set_var("NODE", node.program);
    let python = interop::tasks_python(workspace)?;
    test_command::python(&shell, &python, &["discover"])?;

    // Import `danube_tasks` from its source, because its wheel is installed only in the environment
    // with Django 5.2.
    let paths = ["python/src", "interop/common"].map(|path| workspace.root.join(path));
    shell.set_var("PYTHONPATH", std::env::join_paths(paths)?);
    let python = django6_python(workspace)?;
    test_command::python(&shell, &python, &["discover", "--pattern", DJANGO_TESTS])
}

/// Kills applications, relays and brokers this many times in all.
pub fn run_kills(workspace: &Workspace, kills: u32) -> Result<()> {
    let shell = suite_shell(workspace)?;
    interop::set_default_rounds(&shell, kills);
    let python = interop::tasks_python(workspace)?;
    Ok(cmd!(shell, "{python} -m kills").run()?)
}

/// An empty database on a server of its own, which ends when this is dropped.
pub struct Database {
    server: Child,
    /// `DATABASE_URL`, and the variables of libpq that say the same.
    pub environment: Vec<(&'static str, String)>,
}

impl Database {
    pub fn start(workspace: &Workspace) -> Result<Database> {
        let shell = server_shell(workspace)?;
        let python = interop::tasks_python(workspace)?;
        let mut server = Command::from(cmd!(shell, "{python} -m postgres"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("failed to start Python")?;
        let output = server.stdout.take();
        let mut database = Database { server, environment: Vec::new() };
        let mut lines = BufReader::new(output.context("stdout is not piped")?).lines();
        for name in ["DATABASE_URL", "PGHOST", "PGPORT", "PGUSER", "PGDATABASE"] {
            let Some(value) = lines.next() else { bail!("failed to start PostgreSQL") };
            database.environment.push((name, value?));
        }
        Ok(database)
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        // `wait` closes the standard input, which makes the script stop the server.
        let _ = self.server.wait();
    }
}
