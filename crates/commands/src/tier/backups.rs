//! `danube tier ls` for a location that holds backups.

use crate::failure::Failure;
use crate::output::{self, Format};
use danube_ops::view::{Table, time};
use danube_tier::{BackupError, BackupManifest, BackupStore, BackupWriter};
use serde_json::json;

pub(super) fn refused(error: BackupError) -> Failure {
    Failure::refused(error.to_string())
}

/// Numbers the deployments that wrote backups from 1 as they appear, so that the backups of a
/// cloned deployment stand out.
fn number_writer(seen: &mut Vec<BackupWriter>, writer: BackupWriter) -> usize {
    if let Some(index) = seen.iter().position(|earlier| !writer.is_copy_of(earlier)) {
        seen[index] = writer;
        return index + 1;
    }
    seen.push(writer);
    seen.len()
}

/// Prints the complete backups, oldest first.
pub(super) async fn list(backups: &BackupStore, format: Format) -> Result<(), Failure> {
    let mut table = Table::new(&["BACKUP", "BEGUN", "BROKERS", "BYTES", "WRITER"]);
    let mut rows = Vec::new();
    let mut writers = Vec::new();
    for number in backups.numbers().await.map_err(refused)? {
        let BackupManifest { begun_at, brokers, bytes, writer, .. } =
            match backups.manifest(Some(number)).await {
                Ok(manifest) => manifest,
                // The backup has expired and was deleted since the listing.
                Err(BackupError::NotFound { .. }) => continue,
                Err(error @ BackupError::Unusable { .. }) => {
                    eprint_line!("warning: {error}");
                    continue;
                }
                Err(error) => return Err(refused(error)),
            };
        let writer = number_writer(&mut writers, writer);
        let count = brokers.len().to_string();
        table.row([
            number.to_string(),
            time(begun_at.0),
            count,
            bytes.to_string(),
            writer.to_string(),
        ]);
        rows.push(json!({
            "number": number,
            "begun_at": begun_at,
            "brokers": brokers,
            "bytes": bytes,
            "writer": writer,
        }));
    }
    let text =
        if rows.is_empty() { "there is no complete backup".to_owned() } else { table.render() };
    output::print(format, &json!({"backups": rows}), &text)
}
