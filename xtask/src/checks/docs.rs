//! Checks that each Markdown page under `docs/` is in the index of its book, and that
//! ARCHITECTURE.md mentions every page that describes a stored format.

use super::{Finding, Repository};

const USERS_INDEX: &str = "docs/README.md";
const CONTRIBUTORS_INDEX: &str = "docs/design/README.md";
/// The contributors' book, relative to `docs/`. All other pages are for users.
const FOR_CONTRIBUTORS: [&str; 4] = ["design/", "formats/", "testing.md", "protocol.md"];
const ARCHITECTURE: &str = "ARCHITECTURE.md";
const ADD_TO_INDEX: &str = "add the link, which also puts the page into the site's navigation";
const ADD_TO_ARCHITECTURE: &str =
    "mention the page in ARCHITECTURE.md where persisted formats are listed";

/// Returns the path relative to `docs/`, if the file is a page.
fn page_name(path: &str) -> Option<&str> {
    path.strip_prefix("docs/").filter(|name| name.ends_with(".md"))
}

fn is_for_users(name: &str) -> bool {
    !FOR_CONTRIBUTORS.iter().any(|prefix| name.starts_with(*prefix))
}

/// Returns the index that must list a page, and the page's path relative to that index.
fn index_entry(name: &str) -> (&'static str, String) {
    match name.strip_prefix("design/") {
        Some(sibling) => (CONTRIBUTORS_INDEX, sibling.to_owned()),
        None if is_for_users(name) => (USERS_INDEX, name.to_owned()),
        None => (CONTRIBUTORS_INDEX, format!("../{name}")),
    }
}

pub fn check(repo: &Repository) -> Vec<Finding> {
    let mut found = Vec::new();
    for file in &repo.files {
        let Some(name) = page_name(&file.path) else { continue };
        let (index, link) = index_entry(name);
        if file.path != index && !repo.text(index).contains(&format!("]({link})")) {
            let problem = format!("{index} has no link to `{link}`");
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
            (USERS_INDEX, "[s](tasks/steps.md)"),
            (CONTRIBUTORS_INDEX, "[a](a.md), [j](../formats/journal.md)"),
            (ARCHITECTURE, "docs/formats/journal.md"),
            ("docs/tasks/steps.md", ""),
            ("docs/design/a.md", ""),
            ("docs/formats/journal.md", ""),
            ("docs/formats/golden/journal.txt", ""),
        ];
        assert_eq!(check(&Repository::with_files(&files)), []);
        let mut more = files.to_vec();
        more.push(("docs/formats/record.md", ""));
        assert_eq!(check(&Repository::with_files(&more)).len(), 2, "neither file lists the page");
        more.push(("docs/steps.md", ""));
        assert_eq!(check(&Repository::with_files(&more)).len(), 3, "only a namesake is listed");
    }
}
