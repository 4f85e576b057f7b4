//! Rolling upgrade and rollback between the previous version and this one, under client traffic.

use super::{Cluster, TIMEOUT};
use crate::harness::{DANUBE, Node};
use crate::wire::within;
use std::process::Command;

const JOBS: &str = "/default/jobs";
const NIGHTLY: &str = "/default/nightly";
/// Commit of the last release that used the previous format level.
const PREVIOUS: &str = "5f07a24d5bc08444c345ddb127027d7e5c8a2c9d";

/// Returns the path of the previous release's binary. The first call builds it from the git
/// history, which takes several minutes; later runs reuse it.
pub(super) fn previous_binary() -> String {
    static BINARY: std::sync::LazyLock<String> = std::sync::LazyLock::new(build_previous_binary);
    BINARY.clone()
}

/// `cargo xtask verify` runs this test by name in its build phase, so that the compiler does not
/// compete with tests that have timeouts.
#[test]
fn previous_release_builds() {
    assert!(std::path::Path::new(&previous_binary()).is_file());
}

fn build_previous_binary() -> String {
    let binary = format!("{}/danube-{PREVIOUS}", env!("CARGO_TARGET_TMPDIR"));
    let build = r#"set -e
        [ -x "$1" ] && exit
        echo "building the previous version, $0" >&2
        mkdir -p "$1.source"
        git -C ../.. archive "$0" | tar -xm -C "$1.source"
        # With today's profiles, features and build directory, most dependencies are compiled already.
        git show "$0:Cargo.toml" | sed '/^\[profile/,$d' > "$1.source/Cargo.toml"
        sed -e '/^\[profile/,$!d' -e '/^danube-/d' ../../Cargo.toml >> "$1.source/Cargo.toml"
        export CARGO_BUILD_BUILD_DIR="${1%/tmp/*}"
        # Cargo hashes this wrapper into its file names, so the old crates do not replace today's.
        export RUSTC_WORKSPACE_WRAPPER="$1.source/wrapper"
        # Unwinding code would be a fifth of their build time.
        printf '#!/bin/sh\nexec "$@" -C panic=abort\n' > "$RUSTC_WORKSPACE_WRAPPER"
        chmod +x "$RUSTC_WORKSPACE_WRAPPER"
        export CARGO_PROFILE_DEV_DEBUG_ASSERTIONS=false
        features="$PWD/../../xtask/workspace-hack"
        cd "$1.source"
        cargo fetch --quiet --locked
        cargo add --quiet --offline --package danube --path "$features"
        nice cargo build --quiet --offline --bin danube --target-dir target
        mv target/debug/danube "$1"
        rm -r "$1.source""#;
    let mut command = Command::new("sh");
    // The build script of `ring` watches these variables, which Cargo sets for a test. With them,
    // this build would make Cargo compile `ring` and most of the workspace a second time.
    let watched = ["CARGO_MANIFEST_", "CARGO_PKG_", "OUT_DIR"];
    for (name, _) in std::env::vars_os() {
        if watched.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    let built = command.args(["-c", build, PREVIOUS, &binary]).status();
    assert!(
        built.expect("sh is installed").success(),
        "failed to build the previous version; in a shallow clone, run git fetch --unshallow"
    );
    binary
}

#[tokio::test(flavor = "multi_thread")]
async fn brokers_can_be_upgraded_and_rolled_back_until_the_upgrade_is_finalized() {
    let previous = previous_binary();
    let links = tempfile::tempdir().expect("a directory");
    let install = |at: usize, binary: &str| {
        let link = links.path().join(at.to_string());
        let _ = std::fs::remove_file(&link);
        std::os::unix::fs::symlink(binary, &link).expect("linked");
        link.display().to_string()
    };
    let mut cluster = Cluster::start_with_launcher(true, &|at, flags| {
        Node::start_under(&["sh", "-c", r#"shift; exec "$0" "$@""#, &install(at, &previous)], flags)
    });
    cluster.share_storage();
    cluster.ok(&format!("topics create {JOBS} --intent audit_log --persistence tier"));
    cluster.ok(&format!("topics create {NIGHTLY} --intent task_queue"));
    let client = cluster.client(0);
    let producer = client.producer(JOBS).timeout(TIMEOUT).open().await.expect("opens");
    let consumer = client.consumer(JOBS, "workers").subscribe().await.expect("subscribes");
    // Each step writes enough data to seal segments.
    let round_trips = async |step: usize| {
        for payload in (0..20).map(|number| format!("{step} {number:02} ").repeat(20_000)) {
            producer.send(payload.clone(), None).await.expect("published");
            let message = within("a message", consumer.next()).await.expect("received");
            assert!(message.payload() == payload, "step {step}");
            consumer.ack(&message).await.expect("acknowledged");
        }
    };
    // Always replace the topic's owner, so that the topic moves and fails over between versions.
    let upgrade = [0, 1, 2].map(|at| (at, DANUBE));
    for (step, (at, binary)) in
        [upgrade, upgrade.map(|(at, _)| (at, &*previous)), upgrade].concat().into_iter().enumerate()
    {
        cluster.avoid(at);
        let third = format!(
            "--broker-id {}",
            cluster.ids
                [(0..3).find(|index| ![at, cluster.owner(JOBS)].contains(index)).expect("three")]
        );
        if cluster.owner(JOBS) != at {
            cluster.ok(&format!("brokers unload {third}"));
            cluster.ok(&format!("topics unload {JOBS}"));
            cluster.ok(&format!("brokers activate {third}"));
        }
        if step % 2 == 0 {
            cluster.nodes[at].kill()
        } else {
            cluster.nodes[at].terminate()
        };
        round_trips(step).await;
        install(at, binary);
        cluster.nodes[at].restart();
        cluster.until_healthy();
        // The new level records a schedule's creator. Until then both versions set one without it.
        cluster.ok(&format!("tasks schedule {NIGHTLY} s{step} --every 1d -m sweep"));
    }
    let has_creators = |cluster: &Cluster| {
        cluster.ok(&format!("metadata get /topics{NIGHTLY}/policy")).contains("schedule_creators")
    };
    assert!(!has_creators(&cluster));
    cluster.ok("cluster finalize-upgrade --yes");
    cluster.ok(&format!("tasks schedule {NIGHTLY} last --every 1d -m sweep"));
    cluster.until("the creator is recorded", has_creators);
    cluster.ok(&format!("topics unload {JOBS}"));
    round_trips(9).await;
    assert!(cluster.nodes[0].terminate().success());
    let mut downgraded = Command::new(&previous);
    downgraded.args([
        "start",
        "--broker-addr",
        "127.0.0.1:0",
        "--http-addr",
        "127.0.0.1:0",
        "--raft-addr",
        &cluster.raft[0],
    ]);
    downgraded.arg("--config-file").arg(cluster.home.path().join("danube.yml"));
    let downgraded =
        downgraded.arg("--data-dir").arg(cluster.nodes[0].data_dir()).output().expect("it runs");
    let stderr = String::from_utf8_lossy(&downgraded.stderr);
    assert!(!downgraded.status.success() && stderr.contains("level"), "{stderr}");
}

#[test]
fn an_upgraded_cluster_keeps_its_settings_and_replicates_a_topic_with_its_history() {
    let home = tempfile::tempdir().expect("a directory");
    let link = home.path().join("danube");
    std::os::unix::fs::symlink(previous_binary(), &link).expect("linked");
    let wrapper = ["sh", "-c", r#"shift; exec "$0" "$@""#, link.to_str().expect("text")];
    let mut cluster =
        Cluster::start_with_launcher(false, &|_, flags| Node::start_under(&wrapper, flags));
    let mut acknowledged = Vec::new();
    cluster.ok(&format!("topics create {JOBS} --intent audit_log"));
    cluster.publish_jobs(3, &mut acknowledged);
    std::fs::remove_file(&link).expect("removed");
    std::os::unix::fs::symlink(DANUBE, &link).expect("linked");
    for at in 0..3 {
        cluster.nodes[at].kill();
        cluster.nodes[at].restart();
        cluster.until_healthy();
    }
    let replicate = format!("topics configure {JOBS} --persistence tier");
    cluster.refused(&replicate, "finalize-upgrade");
    cluster.ok("cluster finalize-upgrade --yes");
    cluster.until_status_says("Replication is not enabled for");
    cluster.ok(&replicate);
    cluster.publish_jobs(1, &mut acknowledged);
    cluster.until_healthy();
    cluster.lose_disk(cluster.owner(JOBS));
    assert_eq!(cluster.payloads(JOBS), acknowledged);
}
