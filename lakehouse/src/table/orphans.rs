//! The data files of failed commits.
//!
//! Invariant: a file is deleted only when it is certain never to be in the table.

use super::guard::Base;
use super::progress::find_commit;
use iceberg::spec::{DataFile, TableMetadata};
use std::collections::VecDeque;

/// Maximum number of failed commits whose data files are tracked for deletion. The files of older
/// failures are left in the object store.
const FAILURES_MAX: usize = 64;

#[derive(Default)]
pub struct Orphans(VecDeque<(String, Vec<Base>, Vec<String>)>);

impl Orphans {
    /// Adds files that no commit request has named.
    pub fn add(&mut self, files: &[DataFile]) {
        self.add_sent(String::new(), Vec::new(), files);
    }

    pub(super) fn add_sent(&mut self, commit: String, sent: Vec<Base>, files: &[DataFile]) {
        if !files.is_empty() {
            self.0.push_front((
                commit,
                sent,
                files.iter().map(|of| of.file_path().into()).collect(),
            ));
            self.0.truncate(FAILURES_MAX);
        }
    }

    /// Removes and returns the paths that can be deleted.
    pub(super) fn take_lost(&mut self, table: &TableMetadata) -> Vec<String> {
        let mut lost = Vec::new();
        self.0.retain_mut(|(commit, sent, paths)| {
            if sent.iter().all(|base| base.has_lost(commit, table)) {
                lost.append(paths);
            }
            !paths.is_empty() && find_commit(table, commit).is_none()
        });
        lost
    }
}
