//! Ties the pages of `docs/recovery/` to the tests that follow them.
//!
//! Such a test has a doc comment that begins with "Follows" and the page's path. It runs the page's
//! code blocks through [`super::runbook`], and takes the commands in its prose from a [`Page`].

use super::replication::files_below;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

pub(super) const LOST_MAJORITY: Page = Page("lost-majority.md");
pub(super) const LOST_OBJECT: Page = Page("lost-object.md");
pub(super) const ONE_QUEUE: Page = Page("one-queue.md");
pub(super) const REPLACE_DISK: Page = Page("replace-disk.md");
pub(super) const RESTORE_BACKUP: Page = Page("restore-backup.md");
pub(super) const SET_ASIDE: Page = Page("set-aside.md");
pub(super) const SNAPSHOT: Page = Page("snapshot.md");
pub(super) const STANDALONE_TO_CLUSTER: Page = Page("standalone-to-cluster.md");

/// The file name of a recovery page.
#[derive(Clone, Copy)]
pub(super) struct Page(&'static str);

impl Page {
    /// Returns `code`, and panics unless the page has it between backticks. The page may put
    /// `danube` or `danube ctl` before a command.
    #[track_caller]
    pub(super) fn quote(self, code: &'static str) -> &'static str {
        let text = std::fs::read_to_string(pages_dir().join(self.0)).expect("the page exists");
        let has = |prefix: &str| text.contains(&format!("`{prefix}{code}`"));
        assert!(has("") || has("danube ") || has("danube ctl "), "{} lacks `{code}`", self.0);
        code
    }
}

fn pages_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/recovery")
}

/// Returns the file names of the pages that the tests in `source` say they follow.
fn followed_pages(source: &str) -> Vec<String> {
    let mut pages = Vec::new();
    for item in source.split("\n\n") {
        let is_test = item.contains("\n#[test]") || item.contains("\n#[tokio::test");
        if !is_test || !item.starts_with("/// Follows ") {
            continue;
        }
        let comment: String = item.lines().take_while(|line| line.starts_with("///")).collect();
        let names = comment.split('`').filter_map(|code| code.strip_prefix("docs/recovery/"));
        pages.extend(names.map(str::to_owned));
    }
    pages
}

#[test]
fn a_test_follows_each_recovery_page() {
    let name = |path: &PathBuf| path.file_name().unwrap().display().to_string();
    let pages: BTreeSet<String> = files_below(&pages_dir()).iter().map(name).collect();
    assert!(!pages.is_empty());

    let mut followed = BTreeSet::new();
    for path in files_below(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/system")) {
        if path.extension().is_some_and(|extension| extension == "rs") {
            followed.extend(followed_pages(&std::fs::read_to_string(path).unwrap()));
        }
    }
    let unmatched: Vec<_> = pages.symmetric_difference(&followed).collect();
    assert!(unmatched.is_empty(), "no test follows these pages, or they are gone: {unmatched:?}");
}
