//! Reads a topic's log directly, for inspection tools. These reads move no cursor and do not block
//! the topic's actor.

use danube_broker_access::shares::ReadBudget;
use danube_core::delivery::ProgressStep;
use danube_core::{Fault, Offset, Position, SubscriptionId, WallMs};
use danube_store::{ReadBatch, ReadLimit, TopicLog};
use tokio::sync::oneshot;

/// Maximum number of a topic's latest messages that a search for related tasks reads.
pub const SEARCHED_MAX: u64 = 200_000;
pub const SEARCHED_BYTES_MAX: usize = 512 << 20;

/// Reads one batch of records starting at `from`. The batch is empty if there are none. A
/// client's call must have reserved the memory, or use [`read_within`].
///
/// # Errors
/// Fails if the log cannot be read or is closing.
pub async fn read(log: &TopicLog, from: Offset, limit: ReadLimit) -> Result<ReadBatch, Fault> {
    let (tx, batch) = oneshot::channel();
    log.read(from, limit, move |result| {
        // The send fails only if the caller was cancelled.
        let _ = tx.send(result);
    });
    let batch = batch.await.map_err(|_| Fault::retry("the log is closing; try again"))?;
    Ok(batch?.compacted())
}

/// Like [`read`], but reserves the memory of `budget` once a read misses the cache and needs the
/// disk.
///
/// # Errors
/// As [`read`], or `Exhausted` if the memory does not become free in time.
pub async fn read_within(
    log: &TopicLog,
    from: Offset,
    limit: ReadLimit,
    budget: &ReadBudget,
) -> Result<ReadBatch, Fault> {
    if let Some(cached) = log.read_cached(from, limit) {
        return Ok(cached?.compacted());
    }
    budget.hold().await?;
    read(log, from, limit).await
}

/// Resolves a position to an offset. An explicit offset is returned unchanged, even if it is
/// outside the log's bounds.
///
/// # Errors
/// Fails if the log cannot be read or is closing.
pub async fn locate(log: &TopicLog, position: Position) -> Result<Offset, Fault> {
    let bounds = log.bounds();
    match position {
        Position::Earliest => Ok(bounds.start),
        Position::Latest => Ok(bounds.next),
        Position::Offset(offset) => Ok(offset),
        Position::Time(at) => first_since(log, at).await,
    }
}

/// Returns the offset of the first message that the broker received at or after `at`, or the log
/// end offset if there is none.
async fn first_since(log: &TopicLog, at: WallMs) -> Result<Offset, Fault> {
    let (tx, offset) = oneshot::channel();
    log.offset_at(at, move |result| {
        // The send fails only if the caller was cancelled.
        let _ = tx.send(result);
    });
    let offset = offset.await.map_err(|_| Fault::retry("the log is closing; try again"))?;
    Ok(offset?)
}

/// Returns the offset gaps in which a log may have lost tasks. Only large gaps count, which a power
/// loss or a failover creates. Small gaps come from topic moves, which skip deleted messages.
pub fn lossy_gaps(log: &TopicLog) -> Vec<std::ops::Range<Offset>> {
    const SKIPPED_MIN: u64 = 1 << 20;
    let gaps = log.gaps().into_iter().chain([log.pending_gap()]);
    gaps.filter(|gap| gap.end.0 - gap.start.0 >= SKIPPED_MIN).collect()
}

/// Returns the offset after the last one that a task may have had, including lost ones.
pub fn issued_end(log: &TopicLog) -> Offset {
    lossy_gaps(log).into_iter().map(|gap| gap.end).fold(log.end(), Offset::max)
}

/// Returns the number of stored dead letters that have been neither replayed nor discarded.
pub fn pending_dead_letters(log: &TopicLog) -> u64 {
    let bounds = log.bounds();
    let mut replayed = log.subscription(SubscriptionId::REPLAY, Offset(0));
    replayed.apply(&ProgressStep::Finished { first: Offset(0), end: bounds.start });
    replayed.backlog(bounds.next)
}
