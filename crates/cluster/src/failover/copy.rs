//! Copies a batch of topics from a dead broker's restored log into this broker's log.

use super::Failovers;
use crate::background::blocking;
use crate::transfer::frames::{read_part, read_states};
use bytes::Bytes;
use danube_broker_topics::topic::stored_state_bytes;
use danube_core::{Fault, Offset, TopicId, WalSyncMode};
use danube_store::TopicLog;
use std::collections::BTreeMap;

/// Maximum bytes that a batch reads in one step.
const PART_BYTES_MAX: usize = 4 << 20;
/// A topic whose subscription state is larger than this is imported separately, in a way that
/// shares the state's memory with the restored log.
const SHARED_STATE_BYTES_MIN: u64 = 4 << 20;

/// The progress of copying one topic from the restored log to this broker's log.
pub(super) struct TopicCopy {
    from: TopicLog,
    to: TopicLog,
    /// The offset at which the copy continues.
    next: Offset,
}

impl TopicCopy {
    /// Creates a copy that skips the messages that are in adopted segments or are no longer needed.
    pub(super) fn new(failovers: &Failovers, from: TopicLog, to: TopicLog) -> TopicCopy {
        let next = failovers.transfers.first_needed(&from).max(to.end());
        TopicCopy { from, to, next }
    }
}

/// Copies the messages and then the state of all topics. Returns the topics that have failed.
pub(super) async fn copy_batch(
    failovers: &Failovers,
    mut copies: Vec<TopicCopy>,
) -> Result<BTreeMap<TopicId, Fault>, Fault> {
    let mut failures = BTreeMap::new();
    loop {
        copies.retain(|copy| !failures.contains_key(&copy.from.id()));
        let behind: Vec<_> = copies.iter_mut().filter(|copy| copy.next < copy.from.end()).collect();
        if behind.is_empty() {
            break;
        }
        failures.extend(copy_part(failovers, behind).await?);
    }
    // Now copy the topics' state. Its minimum offset for new messages already skips any offsets
    // that the dead owner may have acknowledged.
    let is_large = |copy: &TopicCopy| {
        copy.from.has_large_progress() && stored_state_bytes(&copy.from) > SHARED_STATE_BYTES_MIN
    };
    let (large, copies): (Vec<_>, Vec<_>) = copies.into_iter().partition(is_large);
    for TopicCopy { from, to, .. } in large {
        let id = to.id();
        let import = move || to.import_state_of(&from, WalSyncMode::FsyncBatch);
        if let Err(error) = blocking(import).await? {
            failures.insert(id, Fault::retry(error.to_string()));
        }
    }
    let logs = copies.iter().map(|copy| (copy.from.clone(), WalSyncMode::FsyncBatch)).collect();
    let states = read_states(logs).await?;
    let frames = copies.into_iter().map(|copy| copy.to).zip(states).collect();
    failures.extend(failovers.transfers.append_all(frames).await?);
    Ok(failures)
}

async fn copy_part(
    failovers: &Failovers,
    behind: Vec<&mut TopicCopy>,
) -> Result<BTreeMap<TopicId, Fault>, Fault> {
    let bytes = failovers.storage.write_bytes_max().unwrap_or(usize::MAX).min(PART_BYTES_MAX);
    let logs: Vec<_> = behind.iter().map(|copy| (&copy.from, copy.next)).collect();
    let read = read_part(&logs, bytes).await;
    let mut failures = BTreeMap::new();
    let mut frames = Vec::new();
    for (copy, exported) in behind.into_iter().zip(read) {
        match exported {
            Ok(exported) => {
                copy.next = exported.next;
                frames.push((copy.to.clone(), Bytes::from(exported.frames)));
            }
            Err(fault) => _ = failures.insert(copy.from.id(), fault),
        }
    }
    failures.extend(failovers.transfers.append_all(frames).await?);
    Ok(failures)
}
