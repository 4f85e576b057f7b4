//! Reads segments back from an object store and checks their checksums, before another copy of
//! their messages is deleted.
//!
//! One read finds damage from the disk, the upload and the store alike, and needs no local file.

mod object;
mod own;
#[cfg(test)]
mod tests;

pub(crate) use own::SegmentVerifier;

use crate::objects::RemoteCheckpoint;
use danube_store::SegmentContents;
use std::io;
use std::sync::Arc;

fn contents_of(checkpoint: &RemoteCheckpoint) -> io::Result<Arc<SegmentContents>> {
    let contents = SegmentContents::of_checkpoint(&checkpoint.checkpoint);
    contents.map(Arc::new).ok_or_else(|| io::Error::other("the remote checkpoint is damaged"))
}
