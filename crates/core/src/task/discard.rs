//! The reasons for which a task has the state `discarded`.

/// Why a task left its queue without an ack, although it was not cancelled, a duplicate or poison.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiscardReason {
    NotStartedInTime,
    Purged,
    Skipped,
    TooOld,
    Unmatched,
    Deleted,
    Lost,
    NotSubscribed,
}

impl DiscardReason {
    /// All reasons. The journal stores a reason by its position here.
    pub const ALL: [DiscardReason; 8] = [
        DiscardReason::NotStartedInTime,
        DiscardReason::Purged,
        DiscardReason::Skipped,
        DiscardReason::TooOld,
        DiscardReason::Unmatched,
        DiscardReason::Deleted,
        DiscardReason::Lost,
        DiscardReason::NotSubscribed,
    ];

    /// Returns the type of the task's error, on which programs may depend.
    pub fn error_type(self) -> &'static str {
        match self {
            DiscardReason::NotStartedInTime => "NotStartedInTime",
            DiscardReason::Purged => "Purged",
            DiscardReason::Skipped => "Skipped",
            DiscardReason::TooOld => "TooOld",
            DiscardReason::Unmatched => "Unmatched",
            DiscardReason::Deleted => "Deleted",
            DiscardReason::Lost => "Lost",
            DiscardReason::NotSubscribed => "NotSubscribed",
        }
    }

    pub fn from_error_type(name: &str) -> Option<DiscardReason> {
        DiscardReason::ALL.into_iter().find(|reason| reason.error_type() == name)
    }

    /// Returns the message of the task's error.
    pub fn message(self) -> &'static str {
        match self {
            DiscardReason::NotStartedInTime => "no worker started it before its `expires` time",
            DiscardReason::Purged => "its queue was purged",
            DiscardReason::Skipped => "an operator skipped it, or moved its subscription past it",
            DiscardReason::TooOld => "it reached the age of its queue's `expire_after`",
            DiscardReason::Unmatched => "a filter of its subscription excluded it",
            DiscardReason::Deleted => "retention or a repair deleted its message",
            DiscardReason::Lost => {
                "its offset was lost in a failover, a power loss or a restore; if a task had this \
                 id, it may have run"
            }
            DiscardReason::NotSubscribed => {
                "it was published before the subscription began; a deleted subscription may have \
                 run it"
            }
        }
    }
}
