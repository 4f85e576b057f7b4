//! Checks that the broker has no semaphore that one caller could exhaust for all the others.

use super::repository::TextFile;
use super::{Finding, Repository};

/// Folders whose code does not run in a broker.
const CLIENTS: [&str; 3] = ["crates/danube/", "crates/sdk/", "crates/sim/"];

/// The semaphores that need no shares. Each entry is one, by its file below `crates/`.
const UNSHARED: &[&str] = &[
    // Only the cluster's administrators take these.
    "admin/src/deps.rs",
    "cluster/src/backup/local_log.rs",
    // Only other brokers take this.
    "cluster/src/raft_transport.rs",
    // These pace the broker's own work on moves, replicas and remote storage.
    "cluster/src/transfer.rs",
    "cluster/src/transfer.rs",
    "cluster/src/transfer.rs",
    "replica/src/blobs.rs",
    "replica/src/client.rs",
    "replica/src/host.rs",
    "tier/src/adopt.rs",
    "tier/src/location/directory/threads.rs",
    "tier/src/tiered_disk.rs",
    // Its users take turns, and nobody is refused.
    "access/src/shares/turns.rs",
    // Each namespace has a line of its own, which leaves a turn to the others. No call is refused.
    "topics/src/topics/rewrite_turns.rs",
    "topics/src/topics/rewrite_turns.rs",
    // Each holder has its own.
    "access/src/shares/reads.rs",
    // Each topic has its own.
    "topics/src/topic/mailbox.rs",
    // Orders the creation of the topics that the configuration maps.
    "mqtt/src/topics.rs",
];

const SHARE: &str = "use a `Resource` of crates/access/src/shares, or list the semaphore in \
                     xtask/src/checks/semaphores.rs with the reason why it needs no shares";

pub fn check(repo: &Repository) -> Vec<Finding> {
    compare(repo, UNSHARED)
}

fn compare(repo: &Repository, listed: &[&str]) -> Vec<Finding> {
    let mut unused = listed.to_vec();
    let mut found = Vec::new();
    for file in repo.files.iter().filter(|file| is_broker_source(&file.path)) {
        for number in semaphore_lines(file) {
            match unused.iter().position(|path| file.path == format!("crates/{path}")) {
                Some(index) => _ = unused.remove(index),
                None => found.push(Finding::new(
                    file.location(number),
                    "a semaphore has no shares",
                    SHARE,
                )),
            }
        }
    }
    let stale = unused.into_iter().map(|path| {
        Finding::new(format!("crates/{path}"), "a listed semaphore is gone", "remove its entry")
    });
    found.extend(stale);
    found
}

fn is_broker_source(path: &str) -> bool {
    path.starts_with("crates/")
        && path.ends_with(".rs")
        && path.contains("/src/")
        && !path.contains("/tests")
        && !CLIENTS.iter().any(|folder| path.starts_with(folder))
}

/// Returns the numbers of the lines before the file's tests that create a semaphore.
fn semaphore_lines(file: &TextFile) -> impl Iterator<Item = usize> {
    let creates = |line: &str| line.contains("Semaphore::new") || line.contains("Semaphore::const");
    file.lines()
        .take_while(|(_, line)| *line != "mod tests {")
        .filter(move |(_, line)| creates(line))
        .map(|(number, _)| number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unlisted_semaphore_and_a_stale_entry_are_reported() {
        let text = "Semaphore::new(1);\nSemaphore::new(2);\nmod tests {\nSemaphore::new(3);\n";
        let repo =
            Repository::with_files(&[("crates/web/src/a.rs", text), ("crates/sdk/src/a.rs", text)]);
        let found = compare(&repo, &["web/src/a.rs", "web/src/b.rs"]);
        let locations: Vec<&str> = found.iter().map(|finding| finding.location.as_str()).collect();
        assert_eq!(locations, ["crates/web/src/a.rs:2", "crates/web/src/b.rs"]);
    }
}
