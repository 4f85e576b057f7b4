//! Downloads a large object to a local file by ranges, so that no single request must last for the
//! whole transfer and an interruption loses no progress.

use crate::remote_store::RemoteStore;
use futures::TryStreamExt;
use object_store::path::Path;
use object_store::{Error, GetOptions, ObjectStoreExt};
use tokio::io::AsyncWriteExt;

/// Size of one ranged read.
const RANGE_BYTES: u64 = 16 << 20;

/// Why an object could not be downloaded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DownloadError {
    #[error(transparent)]
    Store(#[from] Error),
    #[error(transparent)]
    Disk(#[from] std::io::Error),
}

/// Downloads the immutable object `at` to the file `to`, syncs the file and returns its length. A
/// response that breaks off is resumed, as long as each request delivers some data.
pub(crate) async fn download(
    store: &RemoteStore,
    at: &Path,
    to: &std::path::Path,
) -> Result<u64, DownloadError> {
    let len = store.head(at).await?.size;
    let mut file = tokio::fs::File::create(to).await?;
    let mut written = 0;
    while written < len {
        let begin = written;
        let range = GetOptions::new().with_range(Some(begin..len.min(begin + RANGE_BYTES)));
        let mut pieces = store.get_opts(at, range).await?.into_stream();
        loop {
            match pieces.try_next().await {
                Ok(Some(piece)) => {
                    file.write_all(&piece).await?;
                    written += piece.len() as u64;
                }
                _ if written > begin => break,
                Ok(None) => {
                    let why = format!("object `{at}` ends after {written} of its {len} bytes");
                    return Err(Error::Generic { store: "download", source: why.into() }.into());
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
    // `sync_all` does not report the failure of the last buffered write.
    file.flush().await?;
    file.sync_all().await?;
    Ok(len)
}
