//! Checks that the README shows the commands to run and to test Danube, that its tour parses, and
//! that CI runs the test command. The `newcomer` step executes the tour.

use super::{Finding, Repository};
use crate::tour;

const COMMANDS: &[&str] = &["cargo run --release -- start", "cargo xtask verify"];
const FENCED: &str = "put it alone on a line of a fenced ```sh block";
const TOUR: &str = "mark its blocks ```sh tour terminal=N, see xtask/src/tour.rs";
const CI: &str = "let .ci/run call exactly `cargo xtask verify`";

pub fn check(repo: &Repository) -> Vec<Finding> {
    let mut found = Vec::new();
    let fenced = fenced_lines(repo.text("README.md"));
    for command in COMMANDS.iter().filter(|command| !fenced.contains(*command)) {
        found.push(Finding::new(
            "README.md",
            format!("the command `{command}` is missing"),
            FENCED,
        ));
    }
    match tour::parse_readme(repo.text("README.md")) {
        Ok(blocks) if blocks.is_empty() => {
            found.push(Finding::new("README.md", "the tour is missing", TOUR));
        }
        Ok(_) => {}
        Err(error) => found.push(Finding::new("README.md", error.to_string(), TOUR)),
    }
    if !repo.text(".ci/run").lines().any(|line| line == "cargo xtask verify") {
        found.push(Finding::new(".ci/run", "CI does not run the README's test command", CI));
    }
    found
}

fn fenced_lines(text: &str) -> Vec<&str> {
    let mut inside = false;
    let mut lines = Vec::new();
    for line in text.lines() {
        if line.starts_with("```") {
            inside = !inside;
        } else if inside {
            lines.push(line);
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOUR_AND_VERIFY: &str = "```sh tour terminal=1 until=\"ready\"\n\
        cargo run --release -- start\n```\n```sh\ncargo xtask verify\n```\n";

    #[test]
    fn a_complete_readme_passes() {
        let ci = "#!/usr/bin/env bash\ncargo xtask verify\n";
        assert_eq!(
            check(&Repository::with_files(&[("README.md", TOUR_AND_VERIFY), (".ci/run", ci)])),
            []
        );
    }

    #[test]
    fn commands_in_prose_do_not_count() {
        let repo = Repository::with_files(&[("README.md", "cargo run --release -- start\n")]);
        assert_eq!(check(&repo).len(), 4, "two commands, the tour and CI");
    }
}
