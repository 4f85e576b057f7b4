//! Checks that the broker has no semaphore, pool or queue that one caller could exhaust for all the
//! others. The pools of a `Resource`, a limit of which each caller gets a share, are tested in
//! `interop/http/greedy/`.

use super::repository::TextFile;
use super::{Finding, Repository};
use Scope::{Fair, InTurn, Internal, Own};

/// Folders whose code does not run in a broker.
const CLIENTS: [&str; 3] = ["crates/danube/", "crates/sdk/", "crates/sim/"];

/// Why a semaphore, pool or queue need not be a `Resource`, of which each caller gets a share.
#[derive(Clone, Copy)]
enum Scope {
    /// Only the broker's own work, other brokers or the cluster's administrators use the capacity.
    Internal,
    /// Each tenant, stream or topic has its own semaphore, pool or queue.
    Own,
    /// Callers wait in order of arrival, and each waiting call counts against its caller's own
    /// quota.
    InTurn,
    /// The capacity is divided among the callers, as the test with this name proves.
    Fair(&'static str),
}

const GREEDY: Scope = Fair("test_no_limit_lets_one_tenant_stop_another");
const TURNS: Scope = Fair("work_does_not_wait_for_the_queue_of_another_owner");

/// Each entry is one semaphore, pool or queue, by its file below `crates/`.
const LISTED: &[(&str, Scope)] = &[
    ("access/src/audit.rs", InTurn),
    ("access/src/budget/peers.rs", Fair("raft_has_memory_while_the_client_port_is_refused")),
    ("access/src/connections/handshakes.rs", GREEDY),
    ("access/src/shares/followers.rs", Own),
    ("access/src/shares/followers.rs", Own),
    ("access/src/shares/mod.rs", GREEDY),
    ("access/src/shares/reads.rs", Own),
    ("access/src/shares/turns.rs", TURNS),
    ("access/src/slots/mod.rs", GREEDY),
    ("access/src/slots/mod.rs", Fair("outgoing_connections_leave_most_slots_to_clients")),
    ("admin/src/deps.rs", Internal),
    ("broker/src/in_process.rs", Internal),
    ("cluster/src/backup/local_log.rs", Internal),
    ("cluster/src/client/tunnel.rs", InTurn),
    ("cluster/src/partitions/descendants.rs", TURNS),
    ("cluster/src/raft_transport.rs", Internal),
    ("cluster/src/transfer.rs", Internal),
    ("commands/src/stderr.rs", Internal),
    ("edge/src/link/broker_stream.rs", Internal),
    ("edge/src/link/producer.rs", Internal),
    ("meta/src/handle.rs", InTurn),
    ("meta/src/handle.rs", Internal),
    ("mqtt/src/ingest.rs", Own),
    ("mqtt/src/topics.rs", Internal),
    ("node/src/change_turns.rs", Fair("a_change_waits_only_for_those_of_its_own_namespace")),
    ("registry/src/schemas.rs", TURNS),
    ("replica/src/blobs.rs", Internal),
    ("replica/src/client.rs", Internal),
    ("replica/src/host.rs", Internal),
    ("tier/src/adopt.rs", Internal),
    ("tier/src/location/directory/threads.rs", Internal),
    ("tier/src/tiered_disk.rs", Internal),
    ("topics/src/topic/mailbox.rs", Own),
    (
        "topics/src/topics/rewrite_turns.rs",
        Fair("a_namespace_leaves_a_turn_to_others_and_is_forgotten"),
    ),
    (
        "topics/src/topics/rewrite_turns.rs",
        Fair("a_rewrite_does_not_wait_for_the_line_of_another_namespace"),
    ),
];

const SHARE: &str = "use a `Resource` of crates/access/src/shares, or list it with its `Scope` in \
                     xtask/src/checks/semaphores.rs";

pub fn check(repo: &Repository) -> Vec<Finding> {
    compare(repo, LISTED)
}

fn compare(repo: &Repository, listed: &[(&str, Scope)]) -> Vec<Finding> {
    let mut unused: Vec<String> = listed.iter().map(|(path, _)| format!("crates/{path}")).collect();
    let mut found = Vec::new();
    for file in repo.files.iter().filter(|file| is_broker_source(&file.path)) {
        for number in limit_lines(file) {
            match unused.iter().position(|path| file.path == *path) {
                Some(index) => _ = unused.remove(index),
                None => found.push(Finding::new(
                    file.location(number),
                    "a semaphore, pool or queue has no shares",
                    SHARE,
                )),
            }
        }
    }
    for path in unused {
        found.push(Finding::new(path, "a listed limit is gone", "remove its entry"));
    }
    for (path, scope) in listed {
        if let Fair(test) = scope
            && !has_test(repo, test)
        {
            let problem = format!("its test `{test}` does not exist");
            found.push(Finding::new(
                format!("crates/{path}"),
                problem,
                "name the proof of fairness",
            ));
        }
    }
    found
}

fn has_test(repo: &Repository, name: &str) -> bool {
    let definitions = [format!("fn {name}("), format!("def {name}(")];
    repo.files.iter().any(|file| definitions.iter().any(|text| file.text.contains(text)))
}

fn is_broker_source(path: &str) -> bool {
    path.starts_with("crates/")
        && path.ends_with(".rs")
        && path.contains("/src/")
        && !path.contains("/tests")
        && !CLIENTS.iter().any(|folder| path.starts_with(folder))
}

/// Returns the numbers of the lines, outside the file's tests, that create a semaphore, pool or
/// queue.
fn limit_lines(file: &TextFile) -> Vec<usize> {
    let mut found = Vec::new();
    let mut is_test = false;
    for (number, line) in file.lines() {
        if line == "#[cfg(test)]" {
            is_test = true;
        } else if is_test {
            // A `#[cfg(test)]` item ends with its first unindented line that ends in `}` or `;`.
            is_test = line.starts_with(' ') || !line.ends_with(['}', ';']);
        } else if creates_limit(line) {
            found.push(number);
        }
    }
    found
}

fn creates_limit(line: &str) -> bool {
    let constructors =
        ["Semaphore::new", "Semaphore::const", "Turns::new", "Pool::new", "Pool::of_"];
    let mut paths = line.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':');
    let is_constructor = |path: &str| {
        constructors
            .iter()
            .any(|name| path.starts_with(name) || path.contains(&format!("::{name}")))
    };
    // Ignore the method `.channel()`, which returns a gRPC channel and not a queue.
    let is_queue = line
        .split_once("channel(")
        .is_some_and(|(before, len)| !before.ends_with('.') && len.contains("_MAX"));
    is_queue || (line.contains("::") && paths.any(is_constructor))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn locations(files: &[(&str, &str)], listed: &[(&str, Scope)]) -> Vec<String> {
        let found = compare(&Repository::with_files(files), listed);
        found.into_iter().map(|finding| finding.location).collect()
    }

    #[test]
    fn an_unlisted_semaphore_and_a_stale_entry_are_reported() {
        let text = "Semaphore::new(1);\nsync::Semaphore::new(2);\n";
        let files = [("crates/web/src/a.rs", text), ("crates/sdk/src/a.rs", text)];
        let found = locations(&files, &[("web/src/a.rs", Own), ("web/src/b.rs", Own)]);
        assert_eq!(found, ["crates/web/src/a.rs:2", "crates/web/src/b.rs"]);
    }

    #[test]
    fn pools_and_queues_are_found_outside_tests() {
        let text = "#[cfg(test)]\nmod tests {\n    Pool::new(1);\n\n    Pool::new(1);\n}\n\
                    Pool::of_bytes(A_MAX);\nmpsc::channel(A_MAX);\nTurns::new(2);\n\
                    mpsc::channel(1);\nDescriptorPool::new();\nself.channel(A_MAX);\n";
        let found = locations(&[("crates/web/src/a.rs", text)], &[]);
        assert_eq!(found, [7, 8, 9].map(|line| format!("crates/web/src/a.rs:{line}")));
    }

    #[test]
    fn a_claim_of_fairness_needs_its_test() {
        let files = [("crates/web/src/a.rs", "Turns::new(2);\nfn is_fair() {}\n")];
        assert!(locations(&files, &[("web/src/a.rs", Fair("is_fair"))]).is_empty());
        assert_eq!(locations(&files, &[("web/src/a.rs", Fair("gone"))]), ["crates/web/src/a.rs"]);
    }
}
