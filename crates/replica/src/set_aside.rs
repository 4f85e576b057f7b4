//! Keeps and reports the replicas that may have the only copy of acknowledged writes.
//!
//! Such a replica has diverged from its Raft group, for one of two reasons. Another voter was
//! restored from an older copy of its files, and helped to elect a leader while this replica was
//! unreachable. Or an operator accepted the loss of this replica, and it later returned. Only an
//! operator deletes a diverged replica.

use crate::group::Groups;
use crate::storage::blocking;
use danube_core::NodeId;
use std::convert::Infallible;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The text between the log owner's broker id and the replica's id, in the directory name of a
/// replica that has diverged from its Raft group.
const INFIX: &str = ".diverged-";
/// Interval between checks whether the operator has deleted the diverged replicas.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Moves the files of a stopped, diverged replica to a directory of their own. The replica is
/// rebuilt from its group at its next start.
pub(crate) async fn move_files(groups: &Groups, owner: NodeId, replica: u64) -> io::Result<()> {
    let dir = groups.dir(owner);
    let target = groups.options.dir.join(format!("{owner}{INFIX}{replica}"));
    let path = target.clone();
    blocking(move || dir.move_to(path)).await?;
    tracing::error!(
        %owner,
        dir = %target.display(),
        "the other replicas of a broker's log may have lost writes that this one has; it was set \
         aside"
    );
    groups.set_aside.send_modify(|dirs| {
        if !dirs.contains(&target) {
            dirs.push(target);
        }
    });
    Ok(())
}

/// Keeps `groups.set_aside` in step with the directories of diverged replicas on disk.
pub(crate) async fn track(groups: Arc<Groups>) -> Infallible {
    let mut changes = groups.set_aside.subscribe();
    loop {
        let disk = Arc::clone(&groups.options.disk);
        let dir = groups.options.dir.clone();
        changes.mark_unchanged();
        if let Ok(mut paths) = blocking(move || disk.list(&dir)).await
            && changes.has_changed().is_ok_and(|has_changed| !has_changed)
        {
            let is_set_aside = |path: &PathBuf| {
                path.file_name().is_some_and(|name| name.to_string_lossy().contains(INFIX))
            };
            paths.retain(is_set_aside);
            groups.set_aside.send_replace(paths);
        }
        let _ = changes.wait_for(|dirs| !dirs.is_empty()).await;
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
