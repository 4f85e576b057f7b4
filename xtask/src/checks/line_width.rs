//! Checks the width of Rust lines, which rustfmt does not limit in strings, comments and macros.
//!
//! Text that a line break would change is exempt: raw strings, inline snapshots, and the doc
//! comments from which JSON Schemas take their descriptions.

use super::{Finding, Repository};

const COLUMNS: usize = 100;
const REMEDY: &str = "break it; a string continues on the next line after a backslash";

pub fn check(repo: &Repository) -> Vec<Finding> {
    let is_checked = |path: &str| {
        ["crates/", "xtask/", "lakehouse/", "compare/"]
            .iter()
            .any(|folder| path.starts_with(folder))
            && path.ends_with(".rs")
    };
    let mut found = Vec::new();
    for file in repo.files.iter().filter(|file| is_checked(&file.path)) {
        let has_schemas = file.lines().any(|(_, line)| line.contains("JsonSchema"));
        let mut is_in_raw_string = false;
        for (number, line) in file.lines() {
            let opening = line.rfind("r#\"").max(line.rfind("r##\""));
            let is_exempt = is_in_raw_string
                || opening.is_some()
                || line.contains(" r\"")
                || line.contains("expect![")
                || (has_schemas && line.trim_start().starts_with("///"));
            let closing = line.rfind("\"#");
            if opening.or(closing).is_some() {
                is_in_raw_string = opening > closing;
            }
            let columns = line.chars().count();
            if columns > COLUMNS && !is_exempt {
                let problem = format!("the line has {columns} columns");
                found.push(Finding::new(file.location(number), problem, REMEDY));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_line_is_reported_unless_it_is_in_a_raw_string() {
        let long = "x".repeat(COLUMNS + 1);
        let text = format!("let a = r#\"\n{long}\n\"#;\n{long}\n{}\n", &long[1..]);
        let found = check(&Repository::with_files(&[("crates/a/src/lib.rs", &text)]));
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].location.ends_with(":4"), "{found:?}");
    }
}
