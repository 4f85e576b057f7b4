//! Migrates a log of an earlier format before the broker starts.
//!
//! This runs before the catalog is opened. If it fails, neither log nor catalog has changed, and
//! the release that wrote them can be started again.

use crate::failure::Failure;
use crate::notify;
use danube_store::MigrationProgress;
use danube_store::disk::OsDisk;
use std::path::PathBuf;

/// Migrates the log in `dir` if it has an earlier format. An interrupted migration resumes at the
/// next start.
///
/// # Errors
/// [`Exit::Refused`](crate::failure::Exit::Refused) with the cause and the remedy.
pub async fn run(dir: PathBuf) -> Result<(), Failure> {
    let migrate = move || {
        let log = dir.display();
        let mut report = |MigrationProgress { bytes, bytes_total }| {
            let done = bytes.div_ceil(1 << 20);
            let total = bytes_total.div_ceil(1 << 20);
            tracing::info!(%log, "migrating the log from format 3: {done} of {total} MiB");
            notify::extend_start_timeout();
        };
        match danube_store::migrate(&OsDisk, &dir, &mut report) {
            Ok(true) => {
                tracing::info!(%log, "migrated and verified the log; the old files are removed")
            }
            Ok(false) => {}
            Err(error) => return Err(Failure::refused(error.to_string())),
        }
        Ok(())
    };
    // Run on a blocking thread, so that a signal can still stop the process.
    let joined = tokio::task::spawn_blocking(migrate).await;
    joined.map_err(|error| Failure::refused(format!("the log migration failed: {error}")))?
}
