//! An object store wrapper that tracks health and counts billable requests.
//!
//! Expected errors such as "already exists" count as healthy responses. For a shared directory,
//! requests fail once the volume is unmounted, because writes below the mount point would go to the
//! local disk.

use crate::causes::with_causes;
use crate::place::{Backend, Place, PlaceError, Store};
use crate::redacted::Redacted;
use async_trait::async_trait;
use futures::StreamExt;
use futures::stream::BoxStream;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result as Answer,
};
use parking_lot::Mutex;
use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// Health and request counters of an object store since it was opened.
#[derive(Debug, Default)]
pub struct Pulse {
    writes: AtomicU64,
    bytes_written: AtomicU64,
    reads: AtomicU64,
    /// Start time and latest cause of the current failure, indexed by [`RequestKind`]. Writes and
    /// reads are tracked separately because a full object store still serves reads.
    failing: [Mutex<Option<(Instant, String)>>; 2],
}

#[derive(Debug, Clone, Copy)]
enum For {
    Writing,
    Reading,
}

/// Counts of the requests sent to an object store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Requests {
    /// PUT and LIST requests, which providers bill at the higher rate.
    pub writes: u64,
    /// Bytes written by successful single-part PUT requests.
    pub bytes_written: u64,
    /// GET requests, including ranged reads.
    pub reads: u64,
}

impl Pulse {
    /// Returns how long the object store has been failing and the latest error, or `None` if it is
    /// healthy.
    pub fn failing(&self) -> Option<(Duration, String)> {
        let each = self.failing.iter().find_map(|failing| failing.lock().clone());
        each.map(|(since, why)| (since.elapsed(), why))
    }

    pub fn requests(&self) -> Requests {
        Requests {
            writes: self.writes.load(Relaxed),
            bytes_written: self.bytes_written.load(Relaxed),
            reads: self.reads.load(Relaxed),
        }
    }

    fn hear<T>(&self, what: For, answer: &Answer<T>) {
        let says = matches!(
            answer,
            Ok(_)
                | Err(Error::AlreadyExists { .. }
                    | Error::Precondition { .. }
                    | Error::NotFound { .. }
                    | Error::NotModified { .. })
        );
        match answer {
            _ if says => *self.failing[what as usize].lock() = None,
            Err(error) => self.fail(what, &with_causes(error)),
            Ok(_) => {}
        }
    }

    fn fail(&self, what: For, why: &str) {
        let mut failing = self.failing[what as usize].lock();
        let since = failing.as_ref().map_or_else(Instant::now, |(since, _)| *since);
        *failing = Some((since, why.to_owned()));
    }
}

/// Guard for a request in flight. Dropping it before completion records a timeout.
struct Asked<'a>(Option<&'a Pulse>, For);

impl Asked<'_> {
    fn end<T>(mut self, answer: Answer<T>) -> Answer<T> {
        if let Some(pulse) = self.0.take() {
            pulse.hear(self.1, &answer);
        }
        answer
    }
}

impl Drop for Asked<'_> {
    fn drop(&mut self) {
        if let Some(pulse) = self.0 {
            pulse.fail(self.1, "the request timed out");
        }
    }
}

/// Opens the object store at `location` with health tracking. Errors pass through `redact`, because
/// a server may echo a request's credentials.
///
/// # Errors
/// As [`StorageLocation::open`].
pub fn watch(
    place: &Place,
    redact: impl Fn(&str) -> String + Send + Sync + 'static,
) -> Result<(Store, Arc<Pulse>), PlaceError> {
    let store = Arc::new(Redacted::new(place.open()?, redact));
    let home = (place.backend() == Backend::Filesystem).then(|| {
        let path = PathBuf::from(place.root());
        (identity(&path), path)
    });
    let pulse = Arc::new(Pulse::default());
    Ok((Arc::new(Watched { store, pulse: Arc::clone(&pulse), home }), pulse))
}

/// Returns the device and inode numbers of a directory, which change when its volume is unmounted.
fn identity(path: &std::path::Path) -> Option<(u64, u64)> {
    let found = std::fs::metadata(path).ok()?;
    Some((found.dev(), found.ino()))
}

#[derive(Debug)]
struct Watched {
    store: Store,
    pulse: Arc<Pulse>,
    /// For a shared directory: its device and inode numbers when it was opened, and its path.
    home: Option<(Option<(u64, u64)>, PathBuf)>,
}

impl Watched {
    fn ask(&self, what: For) -> Answer<Asked<'_>> {
        let asked = Asked(Some(&self.pulse), what);
        match &self.home {
            Some((known, path)) if identity(path) != *known => {
                let why = format!(
                    "directory {} was removed or replaced since it was opened; is its volume \
                     mounted?",
                    path.display()
                );
                asked.end(Err(Error::Generic { store: "directory", source: why.into() }))
            }
            _ => Ok(asked),
        }
    }
}

impl fmt::Display for Watched {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.store.fmt(f)
    }
}

#[async_trait]
impl ObjectStore for Watched {
    async fn put_opts(&self, at: &Path, bytes: PutPayload, how: PutOptions) -> Answer<PutResult> {
        self.pulse.writes.fetch_add(1, Relaxed);
        let len = bytes.content_length() as u64;
        let asked = self.ask(For::Writing)?;
        let answer = asked.end(self.store.put_opts(at, bytes, how).await)?;
        self.pulse.bytes_written.fetch_add(len, Relaxed);
        Ok(answer)
    }

    /// Counts the requests that start and complete a multipart upload, but not its parts.
    async fn put_multipart_opts(
        &self,
        at: &Path,
        how: PutMultipartOptions,
    ) -> Answer<Box<dyn MultipartUpload>> {
        self.pulse.writes.fetch_add(2, Relaxed);
        let asked = self.ask(For::Writing)?;
        asked.end(self.store.put_multipart_opts(at, how).await)
    }

    async fn get_opts(&self, at: &Path, how: GetOptions) -> Answer<GetResult> {
        self.pulse.reads.fetch_add(1, Relaxed);
        let asked = self.ask(For::Reading)?;
        asked.end(self.store.get_opts(at, how).await)
    }

    fn delete_stream(
        &self,
        objects: BoxStream<'static, Answer<Path>>,
    ) -> BoxStream<'static, Answer<Path>> {
        self.store.delete_stream(objects)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Answer<ObjectMeta>> {
        let pulse = Arc::clone(&self.pulse);
        pulse.writes.fetch_add(1, Relaxed);
        self.store.list(prefix).inspect(move |answer| pulse.hear(For::Reading, answer)).boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Answer<ListResult> {
        self.pulse.writes.fetch_add(1, Relaxed);
        let asked = self.ask(For::Reading)?;
        asked.end(self.store.list_with_delimiter(prefix).await)
    }

    async fn copy_opts(&self, from: &Path, to: &Path, how: CopyOptions) -> Answer<()> {
        self.store.copy_opts(from, to, how).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_that_is_full_and_still_reads_is_failing() {
        let pulse = Pulse::default();
        let full = || Error::Generic { store: "s", source: "no space left".into() };
        pulse.hear::<()>(For::Writing, &Err(full()));
        pulse.hear(For::Reading, &Ok(()));
        assert_eq!(pulse.failing().map(|(_, why)| why.contains("no space left")), Some(true));
        pulse.hear(For::Writing, &Ok(()));
        assert!(pulse.failing().is_none());
    }
}
