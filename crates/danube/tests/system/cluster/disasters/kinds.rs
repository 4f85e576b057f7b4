//! The disasters, and which of them each kind of cluster gets.

#[derive(Debug, Clone, Copy)]
pub(super) enum Disaster {
    AllLosePower,
    DataFilesDamaged { truncates: bool },
    SnapshotsDamaged { truncates: bool },
    PowerLossWithPauses,
    DiskLost,
    DisksFilled,
    ReplacedDuringPartition,
    LinkCut { is_one_way: bool },
    CannotCall,
    CannotBeCalled,
    ConnectionsDropped,
    KilledOnSlowLinks,
    KilledOnSlowDisks,
    KilledBeforeAdoption,
    KilledAfterAdoption,
    KilledLaterInMove,
    DiskFails,
    DiskHangs,
    AllDisksFailOrHang,
    OneDiskFilled,
    ServingThreadFrozen,
    ClocksJump { is_ahead: bool },
    ObjectCorrupt,
}

/// The disasters of a replicated cluster.
pub(super) const REPLICATED: [Disaster; 26] = [
    Disaster::AllLosePower,
    Disaster::DataFilesDamaged { truncates: false },
    Disaster::DataFilesDamaged { truncates: true },
    Disaster::SnapshotsDamaged { truncates: false },
    Disaster::SnapshotsDamaged { truncates: true },
    Disaster::PowerLossWithPauses,
    Disaster::DiskLost,
    Disaster::ReplacedDuringPartition,
    Disaster::KilledBeforeAdoption,
    Disaster::KilledAfterAdoption,
    Disaster::KilledLaterInMove,
    Disaster::LinkCut { is_one_way: false },
    Disaster::LinkCut { is_one_way: true },
    Disaster::CannotCall,
    Disaster::CannotBeCalled,
    Disaster::ConnectionsDropped,
    Disaster::KilledOnSlowLinks,
    Disaster::KilledOnSlowDisks,
    Disaster::DisksFilled,
    Disaster::DiskFails,
    Disaster::DiskHangs,
    Disaster::AllDisksFailOrHang,
    Disaster::OneDiskFilled,
    Disaster::ServingThreadFrozen,
    Disaster::ClocksJump { is_ahead: true },
    Disaster::ClocksJump { is_ahead: false },
];

/// The disasters of a cluster with a shared directory. None of them destroys a broker's disk, which
/// has the only other copy of a corrupt object.
pub(super) const SHARED: [Disaster; 13] = [
    Disaster::ObjectCorrupt,
    Disaster::ObjectCorrupt,
    Disaster::ObjectCorrupt,
    Disaster::AllLosePower,
    Disaster::KilledBeforeAdoption,
    Disaster::KilledAfterAdoption,
    Disaster::DiskFails,
    Disaster::DiskHangs,
    Disaster::AllDisksFailOrHang,
    Disaster::OneDiskFilled,
    Disaster::ServingThreadFrozen,
    Disaster::ClocksJump { is_ahead: true },
    Disaster::ClocksJump { is_ahead: false },
];

/// A short run leaves the other disasters to `replication`, `moves`, `links`, `space`, `outages`,
/// `clocks` and `corrupt_segments`.
pub(super) const SHORT_RUN: [Disaster; 6] = [
    Disaster::AllLosePower,
    Disaster::DataFilesDamaged { truncates: false },
    Disaster::SnapshotsDamaged { truncates: true },
    Disaster::PowerLossWithPauses,
    Disaster::ReplacedDuringPartition,
    Disaster::DiskFails,
];
