//! Replaces a replica's blob files with a hard link to the local log segment that has the same
//! content.
//!
//! Invariant: a blob's own file is deleted only once the link is verified and durable.

use super::segment::LinkedSegment;
use super::{BlobFile, Blobs};
use crate::storage::record::unless_missing;
use danube_wire::peer::Blob;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

impl Blobs {
    /// Replaces the files of the blobs `parts` with one hard link to `source`, which is their
    /// concatenation. Returns whether anything has changed.
    pub(crate) async fn link_segment(
        self: &Arc<Self>,
        source: PathBuf,
        parts: Vec<Blob>,
    ) -> io::Result<bool> {
        let may_link = Arc::clone(&self.may_link).lock_owned().await;
        self.run(move |blobs| {
            if !*may_link || parts.is_empty() || blobs.is_linked(&source, &parts)? {
                return Ok(false);
            }
            let link = blobs.temporary_path();
            blobs.dir.disk.link(&source, &link)?;
            let replaced = blobs.replace_with_link(&source, &link, &parts);
            // Remove the temporary link even after a success: a rename onto another link to the
            // same file leaves the old name behind.
            let _ = blobs.dir.disk.remove(&link);
            replaced.map(|()| true)
        })
        .await
    }

    fn is_linked(&self, source: &Path, parts: &[Blob]) -> io::Result<bool> {
        // Check the link count too: a segment that was downloaded again or copied is a new file,
        // which the replica has no link to.
        Ok(parts.iter().all(|blob| self.has(blob) && self.segment_of(blob).is_some())
            && self.dir.disk.open(source)?.link_count()? > 1)
    }

    fn replace_with_link(&self, source: &Path, link: &Path, parts: &[Blob]) -> io::Result<()> {
        let disk = &*self.dir.disk;
        // Check that the segment has not been renamed for reuse. The log looks for hard links after
        // such a rename, so from now on it will see this link and not overwrite the file.
        disk.open(source)?;
        let file = disk.open(link)?;
        let segment = Arc::new(LinkedSegment::verify(&*file, parts, self.path(&parts[0]))?);
        file.sync_data()?;

        let _changing = self.changing.write();
        segment.store(disk, link).inspect_err(|_| _ = self.delete_if_unused(&segment))?;
        self.files.lock().extend(parts.iter().map(|blob| (*blob, BlobFile::linked(&segment))));
        parts.iter().try_for_each(|blob| unless_missing(disk.remove(&self.path(blob))).map(drop))
    }

    /// Waits for the segment that is being linked and refuses later ones, so that the directory can
    /// be opened again, set aside or deleted.
    pub(crate) async fn stop_linking(&self) {
        *self.may_link.lock().await = false;
    }
}
