//! Limits on the disk space that a log uses besides that of its retained messages. They are for a
//! log whose every byte is copied to replicas.

/// Limits on a log's use of disk space. See [`Store::limit_space`](crate::Store::limit_space).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SpaceLimits {
    /// Caps the size of journal files, whatever is configured.
    pub file_bytes_max: u64,
    /// The bytes that compaction may write between two [snapshots](crate::LogSnapshotter::take).
    /// Remote storage holds both the old and the new segments until a snapshot is uploaded.
    pub compaction_bytes_max: u64,
    pub reclaim: Reclaim,
}

/// How soon a log frees the space of messages that are no longer retained.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reclaim {
    /// The newest journal files are left alone, since their remaining messages may soon be
    /// deletable too.
    Lazily,
    /// The newest journal files, even the active one, are replaced once most of their data is no
    /// longer needed.
    WhileIdle,
    /// As with `WhileIdle`, mostly dead journal files are replaced. In addition, no spare files are
    /// kept, and only compactions that free space run.
    Urgently,
}
