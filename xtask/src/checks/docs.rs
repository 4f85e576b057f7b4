//! Checks that the docs index links every Markdown page under `docs/`, and that ARCHITECTURE.md
//! mentions every page that describes a stored format.

use super::{Finding, Repository};

const INDEX: &str = "docs/README.md";
const ARCHITECTURE: &str = "ARCHITECTURE.md";
const ADD_TO_INDEX: &str = "add a line for it to docs/README.md";
const ADD_TO_ARCHITECTURE: &str =
    "mention the page in ARCHITECTURE.md where persisted formats are listed";

pub fn check(repo: &Repository) -> Vec<Finding> {
    let mut found = Vec::new();
    for file in &repo.files {
        let Some(name) = file.path.strip_prefix("docs/") else { continue };
        if !name.ends_with(".md") {
            continue;
        }
        if file.path != INDEX && !repo.text(INDEX).contains(name) {
            let problem = format!("the docs index does not list `{name}`");
            found.push(Finding::new(&file.path, problem, ADD_TO_INDEX));
        }
        if name.starts_with("formats/") && !repo.text(ARCHITECTURE).contains(name) {
            let problem = format!("ARCHITECTURE.md does not mention the format `{name}`");
            found.push(Finding::new(&file.path, problem, ADD_TO_ARCHITECTURE));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unlisted_page_is_reported() {
        let files = [
            (INDEX, "[a](design/a.md), [j](formats/journal.md)"),
            (ARCHITECTURE, "docs/formats/journal.md"),
            ("docs/design/a.md", ""),
            ("docs/formats/journal.md", ""),
            ("docs/formats/golden/journal.txt", ""),
        ];
        assert_eq!(check(&Repository::with_files(&files)), []);
        let mut more = files.to_vec();
        more.push(("docs/formats/record.md", ""));
        assert_eq!(check(&Repository::with_files(&more)).len(), 2, "neither file lists the page");
    }
}
