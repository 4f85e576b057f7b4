//! Checks that the README shows the commands to run and to test Danube, that its tour parses, that
//! CI runs all tests, and that its figures are those of the performance page. The `newcomer`
//! step executes the tour.

use super::{Finding, Repository};
use crate::tour;

const COMMANDS: &[&str] = &["cargo run --release -- start", "cargo test --workspace"];
const CI_COMMANDS: &[&str] = &["cargo test --workspace --locked", "cargo xtask verify"];
const FENCED: &str = "put it alone on a line of a fenced ```sh block";
const TOUR: &str = "mark its blocks ```sh tour terminal=N, see xtask/src/tour.rs";
const CI: &str = "put it alone on a line of .ci/run";
const PERFORMANCE: &str = "docs/performance.md";
const COPY_ROW: &str = "copy the workload and its figure from a table in docs/performance.md";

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
    for command in CI_COMMANDS {
        if !repo.text(".ci/run").lines().any(|line| line == *command) {
            found.push(Finding::new(".ci/run", format!("CI does not run `{command}`"), CI));
        }
    }
    found.extend(check_figures(repo));
    found
}

/// Compares each row of the README's performance table with the performance page. There, the
/// figure is the cell that follows the same workload.
fn check_figures(repo: &Repository) -> Vec<Finding> {
    let mut sections = repo.text("README.md").split("\n## ");
    let section = sections.find(|section| section.starts_with("Performance\n")).unwrap_or_default();
    // The first two rows are the header and its rule.
    let claims: Vec<_> = table_rows(section).skip(2).collect();
    if claims.is_empty() {
        return vec![Finding::new("README.md", "the section Performance has no figures", COPY_ROW)];
    }
    let mut found = Vec::new();
    for claim in claims {
        let [workload, figure] = claim[..] else {
            let problem = format!("the row {claim:?} is not a workload and a figure");
            found.push(Finding::new("README.md", problem, COPY_ROW));
            continue;
        };
        let measured: Vec<_> = table_rows(repo.text(PERFORMANCE))
            .filter_map(|row| row.into_iter().skip_while(|cell| *cell != workload).nth(1))
            .collect();
        if measured != [figure] {
            let problem = format!("`{workload}` is {figure}, but {PERFORMANCE} has {measured:?}");
            found.push(Finding::new("README.md", problem, COPY_ROW));
        }
    }
    found
}

/// Returns the cells of each row of the Markdown tables in `text`.
fn table_rows(text: &str) -> impl Iterator<Item = Vec<&str>> {
    text.lines()
        .filter_map(|line| line.trim_end().strip_prefix('|')?.strip_suffix('|'))
        .map(|row| row.split('|').map(str::trim).collect())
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

    const TOUR_AND_TEST: &str = "```sh tour terminal=1 until=\"ready\"\n\
        cargo run --release -- start\n```\n```sh\ncargo test --workspace\n```\n";

    const FIGURES: &str =
        "\n## Performance\n\n| Workload | Result |\n|---|---:|\n| Publish | 227/s |\n";
    const MEASURED: &str = "| w1 | Publish | 227/s | 87/s |\n| w1 | Publish to many | 118/s | |\n";

    #[test]
    fn a_complete_readme_passes() {
        let readme = format!("{TOUR_AND_TEST}{FIGURES}\n## Pages\n\n| Other | table |\n");
        let ci = "#!/usr/bin/env bash\ncargo test --workspace --locked\ncargo xtask verify\n";
        let files = [("README.md", readme.as_str()), (".ci/run", ci), (PERFORMANCE, MEASURED)];
        assert_eq!(check(&Repository::with_files(&files)), []);
    }

    #[test]
    fn a_figure_must_be_the_only_one_that_the_performance_page_has_for_its_workload() {
        for (page, expected) in [
            ("| Publish | 245/s |\n", r#"["245/s"]"#),
            ("| Publish | 87/s | 227/s |\n", r#"["87/s"]"#),
            ("| Publish | 227/s |\n| Publish | 576/s |\n", r#"["227/s", "576/s"]"#),
            ("| Consume | 227/s |\n", "[]"),
        ] {
            let repo = Repository::with_files(&[("README.md", FIGURES), (PERFORMANCE, page)]);
            let problems: Vec<_> =
                check_figures(&repo).into_iter().map(|finding| finding.problem).collect();
            assert_eq!(problems, [format!("`Publish` is 227/s, but {PERFORMANCE} has {expected}")]);
        }
    }

    #[test]
    fn commands_in_prose_do_not_count() {
        let repo = Repository::with_files(&[("README.md", "cargo run --release -- start\n")]);
        assert_eq!(check(&repo).len(), 6, "two commands each here and in CI, tour, figures");
    }
}
