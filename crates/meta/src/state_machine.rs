//! The Raft state machine: applies committed commands to the in-memory catalog and builds
//! snapshots. A restart loads the latest snapshot and replays the log after it.
//!
//! Invariant: a command that cannot be decoded stops the state machine with an error that names the
//! required format level. Skipping it would make this replica diverge.

use crate::compaction::LogGrowth;
use crate::file::{CatalogFile, CatalogFileError, stored_len};
use crate::published::PublishedState;
use crate::types::{
    CommandBatch, Entry, LogId, Membership, Snapshot, SnapshotMeta, StorageError, Types,
};
use danube_catalog::Catalog;
use danube_catalog::change::{Command, Outcome};
use danube_core::{Fault, FaultKind};
use openraft::storage::RaftStateMachine;
use openraft::{AnyError, EntryPayload, RaftSnapshotBuilder, StorageIOError};
use std::io::Cursor;
use std::sync::Arc;
use tokio::sync::watch;

/// Bytes of log entries to apply before Raft's other tasks, such as heartbeats, get a turn.
const APPLY_SLICE_BYTES: usize = 256 << 10;
/// Nice value of the thread that encodes snapshots. It gets about a quarter of a contended CPU.
#[cfg(target_os = "linux")]
const SNAPSHOT_NICENESS: i32 = 5;

/// The Raft state machine that applies committed commands to the catalog.
#[derive(Debug)]
pub(crate) struct CatalogStateMachine {
    file: Arc<CatalogFile>,
    published: Arc<PublishedState>,
    state: AppliedState,
    growth: watch::Sender<LogGrowth>,
}

/// The catalog, last applied log id and membership that make up a snapshot. Cheap to clone.
#[derive(Debug, Clone, Default)]
struct AppliedState {
    catalog: Catalog,
    applied: Option<LogId>,
    membership: Membership,
}

impl AppliedState {
    /// Decodes a snapshot. Also returns its size before compression.
    fn read(meta: &SnapshotMeta, bytes: &[u8]) -> Result<(AppliedState, usize), Fault> {
        let (catalog, len) = Catalog::decode_with_len(bytes)?;
        let membership = meta.last_membership.clone();
        Ok((AppliedState { catalog, applied: meta.last_log_id, membership }, len))
    }

    fn revision(&self) -> u64 {
        self.applied.map_or(0, |applied| applied.index)
    }

    /// Applies each command of a batch and returns their results. The outer error means that a
    /// command could not be decoded.
    fn apply_batch(&mut self, batch: &CommandBatch) -> Result<Vec<Result<Outcome, Fault>>, Fault> {
        let mut results = Vec::with_capacity(batch.commands.len());
        for stored in &batch.commands {
            let command = Command::decode(stored)?;
            results.push(self.catalog.apply(&command));
        }
        Ok(results)
    }
}

impl CatalogStateMachine {
    /// Loads and publishes the latest snapshot in the catalog file.
    ///
    /// # Errors
    /// The outer error is a file error. The inner error means that this version cannot decode the
    /// snapshot.
    pub(crate) fn load(
        file: Arc<CatalogFile>,
        published: Arc<PublishedState>,
    ) -> Result<Result<CatalogStateMachine, Fault>, CatalogFileError> {
        let (state, len) = match file.snapshot()? {
            None => (AppliedState::default(), 0),
            Some((meta, bytes)) => match AppliedState::read(&meta, &bytes) {
                Ok(read) => {
                    published.set_snapshot_bytes(bytes.len());
                    read
                }
                Err(fault) => return Ok(Err(fault)),
            },
        };
        published.publish(&state.catalog, state.revision(), true);
        let growth = watch::Sender::new(LogGrowth::after_snapshot(len));
        Ok(Ok(CatalogStateMachine { file, published, state, growth }))
    }

    /// Subscribes to the amount of log that was applied since the last snapshot.
    pub(crate) fn log_growth(&self) -> watch::Receiver<LogGrowth> {
        self.growth.subscribe()
    }

    /// Applies one Raft log entry atomically. The outer error means that a command could not be
    /// decoded, which stops the state machine.
    fn apply_entry(&mut self, entry: Entry) -> Result<Vec<Result<Outcome, Fault>>, Fault> {
        let id = entry.log_id;
        // Work on a copy, so that an entry is applied entirely or not at all.
        let mut next = self.state.clone();
        next.applied = Some(id);
        let results = match entry.payload {
            EntryPayload::Blank => Vec::new(),
            EntryPayload::Membership(membership) => {
                next.membership = Membership::new(Some(id), membership);
                Vec::new()
            }
            EntryPayload::Normal(batch) => next.apply_batch(&batch).map_err(|fault| {
                let message = format!("catalog stopped at log entry {}: {fault}", id.index);
                Fault::new(fault.kind, message)
            })?,
        };
        self.state = next;
        Ok(results)
    }
}

impl RaftStateMachine<Types> for CatalogStateMachine {
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, Membership), StorageError> {
        Ok((self.state.applied, self.state.membership.clone()))
    }

    async fn apply<I>(
        &mut self,
        entries: I,
    ) -> Result<Vec<Vec<Result<Outcome, Fault>>>, StorageError>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let entries = entries.into_iter();
        let (mut changed, mut needs_notification) = (false, false);
        let mut results = Vec::with_capacity(entries.size_hint().0);
        let mut stopped = Ok(());
        let (mut bytes, mut yielded_at) = (0, 0);
        for entry in entries {
            if bytes - yielded_at >= APPLY_SLICE_BYTES {
                yielded_at = bytes;
                tokio::task::yield_now().await;
            }
            bytes += stored_len(&entry);
            let id = entry.log_id;
            match self.apply_entry(entry) {
                Ok(entry_results) => {
                    changed |= entry_results.iter().any(Result::is_ok);
                    needs_notification |=
                        entry_results.iter().flatten().any(Outcome::needs_notification);
                    results.push(entry_results);
                }
                Err(fault) => {
                    stopped = Err(StorageIOError::apply(id, AnyError::new(&fault)).into());
                    self.published.stop(fault);
                    break;
                }
            }
        }
        self.growth.send_modify(|growth| growth.add(results.len() as u64, bytes));
        if changed {
            self.published.publish(&self.state.catalog, self.state.revision(), needs_notification);
        }
        stopped.map(|()| results)
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        self.growth.send_replace(LogGrowth::default());
        SnapshotBuilder {
            file: Arc::clone(&self.file),
            published: Arc::clone(&self.published),
            state: self.state.clone(),
            growth: self.growth.clone(),
        }
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Cursor<Vec<u8>>>, StorageError> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> Result<(), StorageError> {
        let bytes = snapshot.into_inner();
        let (state, len) = AppliedState::read(meta, &bytes).map_err(|fault| {
            self.published.stop(fault.clone());
            StorageIOError::read_snapshot(Some(meta.signature()), AnyError::new(&fault))
        })?;
        self.file.save_snapshot(meta, state.catalog.level(), &bytes).map_err(|error| {
            StorageIOError::write_snapshot(Some(meta.signature()), AnyError::new(&error))
        })?;
        self.state = state;
        // A snapshot that is still being built reports its size when it is done.
        self.growth.send_modify(|growth| {
            *growth = LogGrowth {
                snapshot_len: growth.snapshot_len.and(Some(len)),
                ..LogGrowth::default()
            };
        });
        self.published.set_snapshot_bytes(bytes.len());
        self.published.publish(&self.state.catalog, self.state.revision(), true);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, StorageError> {
        let found = self
            .file
            .snapshot()
            .map_err(|error| StorageIOError::read_snapshot(None, AnyError::new(&error)))?;
        Ok(found.map(|(meta, bytes)| Snapshot { meta, snapshot: Box::new(Cursor::new(bytes)) }))
    }
}

/// Builds a snapshot from a point-in-time copy of the catalog while the state machine keeps
/// applying entries.
#[derive(Debug)]
pub(crate) struct SnapshotBuilder {
    file: Arc<CatalogFile>,
    published: Arc<PublishedState>,
    state: AppliedState,
    growth: watch::Sender<LogGrowth>,
}

impl RaftSnapshotBuilder<Types> for SnapshotBuilder {
    async fn build_snapshot(&mut self) -> Result<Snapshot, StorageError> {
        let (file, state) = (Arc::clone(&self.file), self.state.clone());
        // Writing a large catalog is slow and must not block proposals.
        let task = tokio::task::spawn_blocking(move || write_snapshot(&file, &state));
        let built = task.await.map_err(|error| {
            StorageIOError::write_snapshot(None, AnyError::error(error.to_string()))
        })?;
        let (meta, bytes, len) =
            built.map_err(|error| StorageIOError::write_snapshot(None, AnyError::new(&error)))?;
        self.published.set_snapshot_bytes(bytes.len());
        self.growth.send_modify(|growth| growth.snapshot_len = Some(len));
        Ok(Snapshot { meta, snapshot: Box::new(Cursor::new(bytes)) })
    }
}

/// Saves a snapshot. Returns its metadata, its bytes and its size before compression.
fn write_snapshot(
    file: &CatalogFile,
    state: &AppliedState,
) -> Result<(SnapshotMeta, Vec<u8>, usize), CatalogFileError> {
    let started = tokio::time::Instant::now();
    let (bytes, len) = encode_at_low_priority(&state.catalog);
    let snapshot_id = match state.applied {
        None => "0".to_owned(),
        Some(LogId { leader_id, index }) => {
            format!("{}-{}-{index}", leader_id.term, leader_id.node_id)
        }
    };
    let meta = SnapshotMeta {
        last_log_id: state.applied,
        last_membership: state.membership.clone(),
        snapshot_id,
    };
    file.save_snapshot(&meta, state.catalog.level(), &bytes)?;
    tracing::debug!(bytes = bytes.len(), took = ?started.elapsed(), "saved a catalog snapshot");
    Ok((meta, bytes, len))
}

/// Encodes the catalog on a low-priority thread, holding no lock. Encoding can take a second of
/// CPU, which would otherwise delay catalog changes and messages.
fn encode_at_low_priority(catalog: &Catalog) -> (Vec<u8>, usize) {
    let encode = || {
        // Only Linux has per-thread nice values; elsewhere this would affect the whole process.
        #[cfg(target_os = "linux")]
        lower_thread_priority();
        catalog.encode_with_len()
    };
    let encoded = std::thread::scope(|scope| {
        std::thread::Builder::new().spawn_scoped(scope, encode).ok()?.join().ok()
    });
    encoded.unwrap_or_else(|| catalog.encode_with_len())
}

/// Lowers the calling thread's priority, unless a seccomp filter is installed. A filter cannot be
/// inspected, and common systemd hardening (`SystemCallFilter=~@resources`) kills the process on
/// `setpriority`.
#[cfg(target_os = "linux")]
fn lower_thread_priority() {
    use rustix::thread::{SecureComputingMode, secure_computing_mode};
    if secure_computing_mode() == Ok(SecureComputingMode::Disabled) {
        let _ = rustix::process::nice(SNAPSHOT_NICENESS);
    }
}

/// Builds the fault reported when Raft stops with a fatal error and the state machine has recorded
/// no more specific cause.
pub(crate) fn raft_stopped_fault(why: impl std::fmt::Display) -> Fault {
    Fault::new(
        FaultKind::Internal,
        format!("the catalog has stopped: {why}; see the log, fix the cause and restart"),
    )
}
