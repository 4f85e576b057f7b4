//! Settings of the local log.

/// Group commit, fsync, rotation and cache settings of the local log.
#[derive(Debug, Clone)]
pub struct StorageOptions {
    /// Longest time that concurrent writes wait to be batched into one group commit, in
    /// milliseconds. With 0 they never wait: writes that arrive during one commit form the next.
    pub flush_interval_ms: u64,
    /// Maximum size of one group commit, in bytes.
    pub flush_max_batch_bytes: u64,
    /// Longest time that an acknowledged write stays without an fsync, in milliseconds. This bounds
    /// what `async` and `os_cache_flush` topics lose in a power failure. 0 leaves syncing to the
    /// operating system.
    pub sync_interval_ms: u64,
    /// Size at which the journal rotates to a new file, in bytes.
    pub journal_file_bytes: u64,
    /// Maximum bytes of older messages kept on the local disk once they are in remote storage. 0
    /// keeps all.
    pub local_bytes_max: u64,
    /// Size of the disk cache for offloaded messages that are read back from remote storage, in
    /// bytes.
    pub history_cache_bytes: u64,
    /// Memory for recent messages of all topics together, in bytes.
    pub cache_bytes: u64,
}

impl Default for StorageOptions {
    fn default() -> StorageOptions {
        StorageOptions {
            flush_interval_ms: 0,
            flush_max_batch_bytes: 1 << 20,
            sync_interval_ms: 1000,
            journal_file_bytes: 64 << 20,
            local_bytes_max: 0,
            history_cache_bytes: 256 << 20,
            cache_bytes: 32 << 20,
        }
    }
}
