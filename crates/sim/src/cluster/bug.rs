//! Bugs that can be planted in the simulated brokers, to show that the invariants detect them.

/// A deviation from what the state machines ask for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    /// The owner registers as alive before it begins its next log generation.
    RegistersBeforeBeginning,
    /// The owner begins a log generation without registering as alive.
    NeverRegisters,
    /// Writes that wait for an upload are acknowledged although their topic has failed over.
    KeepsLostTopics,
    /// The successor reads the owner's log without fencing it.
    SkipsFence,
    /// The successor claims whichever failover is pending, not the one that it copied for.
    ClaimsAnyAttempt,
    /// The successor claims topics before it has uploaded them.
    ClaimsBeforeUpload,
    /// The successor takes a lost object for the end of the log.
    IgnoresDamage,
    /// A release does not say which move and which broker start it belongs to.
    ReleasesAnyMove,
    /// The owner serves a topic again when its release gets no response.
    GivesUpRelease,
    /// The owner keeps serving a topic while it sends the last part.
    MovesWhileServing,
    /// The owner stops a moving queue, but keeps serving its companion and dead-letter topics while
    /// it sends their last messages.
    StopsOnlyQueue,
    /// The owner transfers a queue to another broker without the rest of its placement group.
    ReleasesOnlyQueue,
    /// The target of a move confirms parts before it has uploaded them.
    ConfirmsPartsBeforeUpload,
    /// A starting broker does not compare its disk with remote storage.
    TrustsDisk,
    /// A starting broker ignores the end of its log that the catalog records.
    IgnoresRecordedEnd,
    /// A starting broker checks only that the remote log is as long as the catalog says, and not
    /// which run of the broker wrote it.
    IgnoresLastWriter,
    /// A broker does not check which cluster owns remote storage.
    IgnoresClaim,
    /// A restored cluster does not fence the logs of the one that it supersedes.
    RestoresWithoutFence,
    /// Publishes are accepted whatever the upload lag.
    AdmitsAnyLag,
    /// The health report leaves out the state of uploads.
    HidesFailingUploads,
    /// A returning broker does not republish what its successor lacks.
    DropsSuffix,
    /// A broker that returns after a failover does not republish the messages that the new owner
    /// lacks. This bug affects only topics whose publishes wait for their upload.
    DropsTierSuffix,
    /// A broker that returns after a failover treats its unreplicated messages as acknowledged once
    /// it has uploaded them.
    ConfirmsOwnSuffix,
    /// The successor does not compare the restored log with the end that the catalog records.
    IgnoresUploadedEnd,
    /// In a failover, the catalog does not check that the restored log is complete. Only the new
    /// owner checks it, against a catalog copy that may be stale.
    TrustsOwnView,
    /// A broker uploads its locally repaired log, replacing the intact copy in remote storage.
    TrustsRepair,
    /// No broker is ever declared dead.
    NeverDetects,
    /// A broker that cannot upload keeps its topics.
    NeverEvacuates,
    /// A WAL chunk counts as uploaded before its local sync has finished.
    AcknowledgesBeforeSync,
    /// A broker uploads a WAL chunk before its local fsync even while other uploads are in flight.
    UploadsSeveralUnsynced,
    /// After a failed sync, later frames reuse the failed frames' sequence numbers, and the upload
    /// goes on.
    ReusesNumbersAfterFailedSync,
    /// After a power loss, a broker starts although its replicas cannot be read.
    StartsWithoutReplicas,
}

impl Bug {
    pub const ALL: [Bug; 32] = [
        Bug::RegistersBeforeBeginning,
        Bug::NeverRegisters,
        Bug::KeepsLostTopics,
        Bug::SkipsFence,
        Bug::ClaimsAnyAttempt,
        Bug::ClaimsBeforeUpload,
        Bug::IgnoresDamage,
        Bug::ReleasesAnyMove,
        Bug::GivesUpRelease,
        Bug::MovesWhileServing,
        Bug::StopsOnlyQueue,
        Bug::ReleasesOnlyQueue,
        Bug::ConfirmsPartsBeforeUpload,
        Bug::TrustsDisk,
        Bug::IgnoresRecordedEnd,
        Bug::IgnoresLastWriter,
        Bug::IgnoresClaim,
        Bug::RestoresWithoutFence,
        Bug::AdmitsAnyLag,
        Bug::HidesFailingUploads,
        Bug::DropsSuffix,
        Bug::DropsTierSuffix,
        Bug::ConfirmsOwnSuffix,
        Bug::IgnoresUploadedEnd,
        Bug::TrustsOwnView,
        Bug::TrustsRepair,
        Bug::NeverDetects,
        Bug::NeverEvacuates,
        Bug::AcknowledgesBeforeSync,
        Bug::UploadsSeveralUnsynced,
        Bug::ReusesNumbersAfterFailedSync,
        Bug::StartsWithoutReplicas,
    ];
}
