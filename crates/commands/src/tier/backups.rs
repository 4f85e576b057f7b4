//! `danube tier ls` for a location that holds backups.

use crate::failure::Failure;
use crate::output::{self, Format};
use danube_ops::view::{Table, time};
use danube_tier::{BackupError, BackupManifest, BackupStore};
use serde_json::json;

pub(super) fn refused(error: BackupError) -> Failure {
    Failure::refused(error.to_string())
}

/// Prints the complete backups, oldest first.
pub(super) async fn list(backups: &BackupStore, format: Format) -> Result<(), Failure> {
    let mut table = Table::new(&["BACKUP", "BEGUN", "BROKERS", "BYTES"]);
    let mut rows = Vec::new();
    for number in backups.numbers().await.map_err(refused)? {
        let BackupManifest { begun_at, brokers, bytes, .. } =
            match backups.manifest(Some(number)).await {
                Ok(manifest) => manifest,
                // It has expired since the listing.
                Err(BackupError::NotFound { .. }) => continue,
                Err(error @ BackupError::Unusable { .. }) => {
                    eprint_line!("warning: {error}");
                    continue;
                }
                Err(error) => return Err(refused(error)),
            };
        let count = brokers.len().to_string();
        table.row([number.to_string(), time(begun_at.0), count, bytes.to_string()]);
        rows.push(
            json!({"number": number, "begun_at": begun_at, "brokers": brokers, "bytes": bytes}),
        );
    }
    let text =
        if rows.is_empty() { "there is no complete backup".to_owned() } else { table.render() };
    output::print(format, &json!({"backups": rows}), &text)
}
