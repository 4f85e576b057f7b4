//! Decides when a topic's new owner adopts sealed segments instead of copying their messages.

/// A topic's new owner adopts whole segments only if the messages take at least the journal file
/// size divided by this value. Below that, copying the messages is faster.
const JOURNAL_FILE_DIVISOR: u64 = 8;
/// A topic move adopts whole segments only if the moving topics take at least the segments' size
/// divided by this value.
const SEGMENT_SHARE_DIVISOR: u64 = 8;

/// Returns the total size of messages from which it pays off to adopt their segments instead of
/// copying them, or to seal the journal for that purpose.
pub fn adoption_threshold(journal_file_bytes: u64) -> u64 {
    (journal_file_bytes / JOURNAL_FILE_DIVISOR).max(1)
}

/// Returns whether the moving topics' `topic_bytes` are a large enough share of `segment_bytes` to
/// adopt the segments whole. Without this check, a few scattered messages could bring a broker's
/// whole log along.
pub fn is_worth_adopting(topic_bytes: u64, segment_bytes: u64) -> bool {
    topic_bytes > 0 && topic_bytes >= segment_bytes / SEGMENT_SHARE_DIVISOR
}
