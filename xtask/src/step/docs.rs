//! Step `docs`: runs the README's example and the code blocks of every page under `docs/`, each
//! page with its own broker.
//!
//! Commands use the debug binary, and Python examples can import `danube_tasks` and the packages in
//! `python/requirements.txt`. Default ports in the commands are replaced with free ones. A
//! page whose code names `DATABASE_URL` gets an empty PostgreSQL database.

use super::outbox::Database;
use super::{build, interop, tools};
use crate::ports::PagePorts;
use crate::runner::TestFilter;
use crate::terminal::PageRunner;
use crate::tour::{self, Action, Block};
use crate::workspace::Workspace;
use anyhow::{Context, Result, bail};
use std::path::{Path, PathBuf};

/// Directories under `docs/` whose code blocks are not meant to be run.
const EXCLUDED_DIRS: [&str; 3] = ["design", "formats", "reference"];
/// The terminal that runs the broker for a page that does not start one itself.
const BROKER_TERMINAL: u8 = 0;

pub fn run(workspace: &Workspace) -> Result<()> {
    let binary = build::debug_binary(workspace);
    let binaries = binary.parent().context("the binary has no parent directory")?;
    let shell = workspace.shell()?;
    let python = interop::tasks_python(workspace)?;
    let python = python.parent().context("the Python interpreter has no parent directory")?;
    let postgres = tools::postgres(workspace)?;
    let readme = tour::parse_readme_example(&shell.read_file("README.md")?).context("README.md")?;
    let mut parsed = vec![("README.md".to_owned(), readme)];
    for page in pages(&workspace.root.join("docs"))? {
        let name = page.strip_prefix(&workspace.root).unwrap_or(&page).display().to_string();
        let blocks = tour::parse_page(&shell.read_file(&page)?).with_context(|| name.clone())?;
        parsed.push((name, blocks));
    }
    parsed.retain(|(_, blocks)| !blocks.is_empty());
    if parsed.is_empty() {
        bail!("docs/ has no command to run");
    }
    for (name, blocks) in parsed {
        match TestFilter::current() {
            Some(filter) if name.contains(&filter.text) => filter.record_match()?,
            Some(_) => continue,
            None => {}
        }
        eprintln!("-- {name}");
        let folder = workspace.target.join("docs").join(name.replace('/', "-"));
        shell.remove_path(&folder)?;
        shell.create_dir(&folder)?;
        run_page(workspace, &name, &folder, &[binaries, python, &postgres], blocks)?;
        // Each broker preallocates about 130 MB of log, so keep the directory only on failure.
        shell.remove_path(&folder)?;
    }
    Ok(())
}

/// Runs `blocks` in `folder`, with the directories `binaries` first on the PATH.
pub fn run_page(
    workspace: &Workspace,
    name: &str,
    folder: &Path,
    binaries: &[&Path],
    blocks: Vec<Block>,
) -> Result<()> {
    let ports = PagePorts::reserve()?;
    let mut environment = ports.environment();
    // Environment variables would override a CLI context that the page saves.
    if any_script_contains(&blocks, "context set mine https://127.0.0.1:6650") {
        environment
            .retain(|(name, _)| !["DANUBE_ADMIN_ENDPOINT", "DANUBE_SERVICE_ADDR"].contains(name));
    }
    let needs_database = any_script_contains(&blocks, "DATABASE_URL");
    let database = needs_database.then(|| Database::start(workspace)).transpose()?;
    if let Some(database) = &database {
        environment.extend_from_slice(&database.environment);
    }
    let inherited = std::env::var_os("PATH").unwrap_or_default();
    let path =
        binaries.iter().map(|path| path.to_path_buf()).chain(std::env::split_paths(&inherited));
    let path = std::env::join_paths(path)
        .context("cannot build PATH: a directory name contains a colon")?;
    environment.push(("PATH", path.to_string_lossy().into_owned()));
    environment.push(("PYTHONPATH", workspace.root.join("python/src").display().to_string()));
    // Without a bytecode cache, each example would compile all the packages that it imports.
    let shell = workspace.shell()?;
    for variable in ["PYTHONDONTWRITEBYTECODE", "PYTHONPYCACHEPREFIX"] {
        environment.push((variable, shell.var(variable)?));
    }
    // Keep saved CLI contexts out of the real home directory.
    environment.push(("HOME", folder.display().to_string()));
    environment.push(("XDG_CONFIG_HOME", folder.display().to_string()));
    let blocks = with_broker(blocks).into_iter().map(|block| ports.replace_in(block));
    PageRunner::new(name, folder, &workspace.target, environment).run(&blocks.collect::<Vec<_>>())
}

fn any_script_contains(blocks: &[Block], text: &str) -> bool {
    blocks.iter().any(|block| match &block.action {
        Action::Run { script, .. } => script.contains(text),
        Action::Expect(_) => false,
    })
}

/// Prepends a block that starts a broker, unless the page's first block already does.
fn with_broker(mut blocks: Vec<Block>) -> Vec<Block> {
    let starts = |block: &Block| match &block.action {
        Action::Run { script, until: Some(_) } => script.contains("danube start"),
        _ => false,
    };
    if !blocks.first().is_some_and(starts) {
        let action = Action::Run {
            script: "exec danube start --data-dir broker".to_owned(),
            until: Some("danube ready".to_owned()),
        };
        blocks.insert(0, Block { line: 0, terminal: BROKER_TERMINAL, action });
    }
    blocks
}

/// Returns the Markdown files under a directory, sorted by path.
fn pages(docs: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(docs).with_context(|| docs.display().to_string())? {
        let path = entry?.path();
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned());
        if path.is_dir() && name.is_none_or(|name| !EXCLUDED_DIRS.contains(&name.as_str())) {
            found.extend(pages(&path)?);
        } else if path.extension().is_some_and(|extension| extension == "md") {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn a_page_without_a_broker_gets_one_and_ports_are_replaced() {
        let blocks = tour::parse_page("```sh\ncurl 127.0.0.1:8080/metrics\n```\n").expect("good");
        let blocks = with_broker(blocks);
        assert_eq!((blocks.len(), blocks[0].terminal), (2, BROKER_TERMINAL));
        let ports = PagePorts::reserve().expect("free ports");
        let environment = BTreeMap::from_iter(ports.environment());
        let Action::Run { script, .. } =
            ports.replace_in(blocks.into_iter().nth(1).expect("two")).action
        else {
            panic!("expected a command")
        };
        assert_eq!(script, format!("curl {}/metrics", environment["DANUBE_HTTP_ADDR"]));
        let page = "```sh terminal=1 until=\"danube ready\"\ndanube start\n```\n";
        assert_eq!(with_broker(tour::parse_page(page).expect("good")).len(), 1);
    }
}
