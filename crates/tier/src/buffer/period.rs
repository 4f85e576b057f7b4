//! Records in the object store that a log generation acknowledges writes from the write buffer.
//!
//! A *period* lasts from a writer's first connection until the writer stops, and spans reconnects.
//! Only its beginning needs the object store, so writes continue during an outage of the store.
//!
//! Invariant: a period's record is stored before its first acknowledgement, and a period begins
//! only after the object store has everything that earlier periods acknowledged.

use super::WriteBufferError;
use super::keys::PeriodMarker;
use crate::objects::random_write_id;
use crate::remote_store::RemoteStore;
use object_store::path::Path;
use object_store::{Error, ObjectStoreExt, PutPayload};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Timeout of a writer's access to the period records.
const RECORD_TIMEOUT: Duration = Duration::from_secs(10);

/// What the object store knows about a generation's newest period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PeriodRecord {
    pub number: u64,
    /// Log sequence number after the last acknowledged frame, if the period has ended in order.
    pub end: Option<u64>,
}

impl PeriodRecord {
    /// Returns whether the period has ended without acknowledging a frame at or beyond `end`.
    pub fn is_covered_by(self, end: u64) -> bool {
        self.end.is_some_and(|acknowledged| acknowledged <= end)
    }
}

/// Body of the object that ends a period.
#[derive(Serialize, Deserialize)]
struct EndedBody {
    end: u64,
}

fn begun_path(generation: u64, number: u64) -> Path {
    Path::from(format!("buffer/{generation:010}-{number:010}-begun"))
}

fn ended_path(generation: u64, number: u64) -> Path {
    Path::from(format!("buffer/{generation:010}-{number:010}-ended"))
}

fn fence_path(generation: u64) -> Path {
    Path::from(format!("buffer/{generation:010}-fenced"))
}

async fn exists(store: &RemoteStore, path: &Path) -> Result<bool, Error> {
    match store.head(path).await {
        Ok(_) => Ok(true),
        Err(Error::NotFound { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Forbids further periods of the generation, for a recovery that may be unable to fence the
/// buffer itself. A writer looks for this fence after storing its record, so either the writer
/// stops or a later [`newest_period`] returns its period.
pub(super) async fn fence_periods(
    store: &RemoteStore,
    generation: u64,
) -> Result<(), WriteBufferError> {
    let path = fence_path(generation);
    if !exists(store, &path).await.map_err(record_error)? {
        store.put(&path, PutPayload::default()).await.map_err(record_error)?;
    }
    Ok(())
}

/// Returns the number of the generation's periods. Probes each name, because listings may lag.
async fn count_periods(store: &RemoteStore, generation: u64) -> Result<u64, Error> {
    let mut count = 0;
    while exists(store, &begun_path(generation, count + 1)).await? {
        count += 1;
    }
    Ok(count)
}

/// Returns the generation's newest period. There is none if the generation has never used the
/// buffer, or if release 5f07a24 wrote it.
pub(super) async fn newest_period(
    store: &RemoteStore,
    generation: u64,
) -> Result<Option<PeriodRecord>, WriteBufferError> {
    let number = count_periods(store, generation).await.map_err(record_error)?;
    if number == 0 {
        return Ok(None);
    }
    let body = async { store.get(&ended_path(generation, number)).await?.bytes().await };
    let end = match body.await {
        Ok(body) => serde_json::from_slice(&body).ok().map(|EndedBody { end }| end),
        Err(Error::NotFound { .. }) => None,
        Err(error) => return Err(record_error(error)),
    };
    Ok(Some(PeriodRecord { number, end }))
}

/// Records that the generation's newest period has acknowledged nothing, so that no recovery reads
/// the buffer.
pub(super) async fn discard_periods(
    store: &RemoteStore,
    generation: u64,
) -> Result<(), WriteBufferError> {
    fence_periods(store, generation).await?;
    let number = count_periods(store, generation).await.map_err(record_error)?;
    if number > 0 {
        store.put(&ended_path(generation, number), ended_body(0)).await.map_err(record_error)?;
    }
    Ok(())
}

fn ended_body(end: u64) -> PutPayload {
    serde_json::to_vec(&EndedBody { end }).expect("a number serializes to JSON").into()
}

fn record_error(error: Error) -> WriteBufferError {
    WriteBufferError::PeriodRecord(error.to_string())
}

async fn with_timeout<T>(
    request: impl Future<Output = Result<T, Error>>,
) -> Result<T, WriteBufferError> {
    match tokio::time::timeout(RECORD_TIMEOUT, request).await {
        Ok(result) => result.map_err(record_error),
        Err(_) => Err(WriteBufferError::PeriodRecord("the request timed out".to_owned())),
    }
}

/// A writer's current period. Dropping it records its end in the background, after which a
/// recovery needs the buffer only if the object store lacks acknowledged frames.
pub(super) struct BufferPeriod {
    store: Option<RemoteStore>,
    generation: u64,
    /// Its `end` follows the last acknowledged frame.
    marker: PeriodMarker,
    is_recorded: bool,
    /// Whether the record is stored and no fence preceded it.
    may_acknowledge: bool,
}

impl BufferPeriod {
    /// Picks the generation's next period number. Without a store, nothing is recorded.
    pub async fn next(
        store: Option<RemoteStore>,
        generation: u64,
    ) -> Result<BufferPeriod, WriteBufferError> {
        let count = match &store {
            Some(store) => with_timeout(count_periods(store, generation)).await?,
            None => 0,
        };
        let marker = PeriodMarker { period: count + 1, id: random_write_id().0 as u64, end: 0 };
        Ok(BufferPeriod { store, generation, marker, is_recorded: false, may_acknowledge: false })
    }

    /// Stores the period's record unless it is stored already. Call this once the buffer has the
    /// marker; otherwise a crash in between would look like a lost buffer.
    pub async fn record(&mut self) -> Result<(), WriteBufferError> {
        if let Some(store) = self.store.as_ref().filter(|_| !self.may_acknowledge) {
            let path = begun_path(self.generation, self.marker.period);
            with_timeout(store.put(&path, PutPayload::default())).await?;
            self.is_recorded = true;
            if with_timeout(exists(store, &fence_path(self.generation))).await? {
                return Err(WriteBufferError::Fenced);
            }
            self.may_acknowledge = true;
        }
        Ok(())
    }

    /// Returns the marker for a server that has received the frames below `end`. It also covers
    /// frames that were acknowledged from another server and are still to be sent again.
    pub fn marker(&self, end: u64) -> PeriodMarker {
        PeriodMarker { end: self.marker.end.max(end), ..self.marker }
    }

    /// Notes that the frames below `end` are about to be acknowledged.
    pub fn acknowledge(&mut self, end: u64) {
        self.marker = self.marker(end);
    }

    pub fn acknowledged_end(&self) -> u64 {
        self.marker.end
    }
}

impl Drop for BufferPeriod {
    fn drop(&mut self) {
        let store = self.store.take().filter(|_| self.is_recorded);
        let (Some(store), Ok(runtime)) = (store, tokio::runtime::Handle::try_current()) else {
            return;
        };
        let path = ended_path(self.generation, self.marker.period);
        let body = ended_body(self.marker.end);
        runtime.spawn(async move {
            if let Err(error) = with_timeout(store.put(&path, body)).await {
                tracing::warn!(
                    %path,
                    %error,
                    "the end of a write buffer session was not recorded; a restore of this \
                     generation will need the buffer"
                );
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use object_store::memory::InMemory;
    use std::sync::Arc;

    #[tokio::test]
    async fn store_knows_the_newest_recorded_period_and_its_end() {
        let store: RemoteStore = Arc::new(InMemory::new());
        let newest = async |generation| newest_period(&store, generation).await.expect("reads");
        let next = async || BufferPeriod::next(Some(store.clone()), 4).await.expect("reads");
        drop(next().await);
        assert_eq!(newest(4).await, None, "the period was never recorded");

        let mut period = next().await;
        period.record().await.expect("writes");
        period.acknowledge(90);
        assert_eq!([period.marker(40).end, period.marker(95).end], [90, 95]);
        assert_eq!(newest(4).await, Some(PeriodRecord { number: 1, end: None }));
        drop(period);
        tokio::task::yield_now().await;
        assert_eq!(newest(4).await, Some(PeriodRecord { number: 1, end: Some(90) }));
        let ended = store.get(&"buffer/0000000004-0000000001-ended".into()).await.expect("exists");
        assert_eq!(ended.bytes().await.expect("reads"), r#"{"end":90}"#);

        let mut period = next().await;
        period.record().await.expect("writes");
        assert_eq!(newest(4).await, Some(PeriodRecord { number: 2, end: None }));
        assert_eq!(newest(5).await, None);

        fence_periods(&store, 4).await.expect("writes");
        assert!(matches!(next().await.record().await, Err(WriteBufferError::Fenced)));
    }
}
