//! A store of which it is known how it answers, and what it is asked for: requests cost money.
//!
//! Law: what the store refuses because of its own rules, such as a second create, is an answer. A directory whose volume
//! is gone is no store: what is written below its mount point would be on this machine's disk.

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

/// How a store answers, from somebody's first request on.
#[derive(Debug, Default)]
pub struct Pulse {
    writes: AtomicU64,
    bytes_written: AtomicU64,
    reads: AtomicU64,
    /// Since when it has refused writes, or reads, and why. Where it is full, it still reads.
    failing: [Mutex<Option<(Instant, String)>>; 2],
}

/// What a request is for.
#[derive(Debug, Clone, Copy)]
enum For {
    Writing,
    Reading,
}

/// What a store was asked for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Requests {
    /// Objects created, or parts of one; the dearer kind of request, together with lists.
    pub writes: u64,
    /// Bytes of them.
    pub bytes_written: u64,
    /// Reads, also of a part.
    pub reads: u64,
}

impl Pulse {
    /// For how long the store has not answered, and why, if that is so.
    pub fn failing(&self) -> Option<(Duration, String)> {
        let each = self.failing.iter().find_map(|failing| failing.lock().clone());
        each.map(|(since, why)| (since.elapsed(), why))
    }

    /// What it was asked for.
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

/// A request that nobody may wait for to its end.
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
            pulse.fail(self.1, "it does not answer in time");
        }
    }
}

/// The store at `place`, of which it is known how it answers. Its errors pass through `redact`, because a server may
/// echo the credentials of a request.
///
/// # Errors
/// As [`Place::open`].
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

/// Which directory it is, on which volume.
fn identity(path: &std::path::Path) -> Option<(u64, u64)> {
    let found = std::fs::metadata(path).ok()?;
    Some((found.dev(), found.ino()))
}

#[derive(Debug)]
struct Watched {
    store: Store,
    pulse: Arc<Pulse>,
    /// The directory that it is, if it is one, and which one it was.
    home: Option<(Option<(u64, u64)>, PathBuf)>,
}

impl Watched {
    fn ask(&self, what: For) -> Answer<Asked<'_>> {
        let asked = Asked(Some(&self.pulse), what);
        match &self.home {
            Some((known, path)) if identity(path) != *known => {
                let why = format!(
                    "{} is not the directory that it was; is its volume mounted?",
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

    /// Its parts are counted by whoever uploads them.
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
