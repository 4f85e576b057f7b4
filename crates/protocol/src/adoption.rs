//! Decides when a topic's new owner adopts sealed segments instead of copying their messages.

/// Segments are adopted only if the messages fill at least a journal file divided by this value.
/// Below that, copying the messages is faster.
const JOURNAL_FILE_DIVISOR: u64 = 8;
/// A move adopts segments only if at least this fraction of their content belongs to its topics.
const SEGMENT_SHARE_DIVISOR: u64 = 8;

/// Returns the total size of messages from which it pays off to adopt their segments instead of
/// copying them, or to seal the journal for that purpose.
pub fn adoption_threshold(journal_file_bytes: u64) -> u64 {
    (journal_file_bytes / JOURNAL_FILE_DIVISOR).max(1)
}

/// Returns whether a move adopts segments of `segment_bytes` for the `topic_bytes` in them. A few
/// messages in each of many segments would otherwise bring a broker's whole log along.
pub fn is_worth_adopting(topic_bytes: u64, segment_bytes: u64) -> bool {
    topic_bytes > 0 && topic_bytes >= segment_bytes / SEGMENT_SHARE_DIVISOR
}
