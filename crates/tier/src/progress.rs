//! Types shared by the uploader and the write buffer.

use std::sync::Arc;
use tokio::time::Instant;

/// How far the store has what was journaled.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Shipped {
    /// Log sequence number of the first frame that cannot be restored from there.
    pub end: u64,
    /// Objects there, and bytes of them.
    pub objects: u64,
    /// Bytes of everything that was stored.
    pub bytes: u64,
    /// What was written before this moment can be restored from there; `None` as long as nothing can.
    pub safe_at: Option<Instant>,
    /// For a log with heirs, the [bytes journaled](danube_store::Cutter::bytes_journaled) beyond which so much follows on the newest state
    /// that a failover would be slow: from there on writers are to wait for the store.
    pub backed_up_at: Option<u64>,
}

/// What is to be known beside the journal: the answer, if it is another one than before, or if it is wanted in any case.
/// It may take its time, as it is asked on a thread for that.
pub type Beside = Arc<dyn Fn(bool) -> Option<Vec<u8>> + Send + Sync>;
