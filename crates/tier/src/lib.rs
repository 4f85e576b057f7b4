//! Remote storage for the log: an object store or a file system shared by several machines.
//!
//! A [`StorageLocation`] opens as a [`RemoteStore`], and [`probe`] checks that it behaves
//! correctly. On each start a broker [begins a log generation](begin_generation) there and
//! [uploads](LogUploader) its journal. If the machine is lost, another broker can [`restore`] the
//! log. Catalog snapshots are stored with the log as opaque bytes.
//!
//! Invariant: fencing and remote durability rely on atomic create-if-absent. An object store that
//! lets two writers create the same object is rejected.

mod tiered_disk;
mod remote_checkpoint;
mod buffer;
mod causes;
mod cost;
mod folder_access;
mod adopt;
mod objects;
mod owner;
mod pack;
mod location;
mod probe;
mod progress;
mod redacted;
mod restore;
mod retire;
mod uploader;
mod inventory;
mod sweep;
mod monitored;

pub use tiered_disk::TieredDisk;
pub use tiered_disk::retention::LocalRetention;
pub use buffer::{ValkeyBuffer, WriteBufferError, ValkeyWriter};
pub use cost::{TopicStorageCost, StorageCosts};
pub use folder_access::{FolderError, check_folder};
pub use adopt::{SegmentAdoption, RemoteCheckpoints};
pub use objects::OBJECT_VERSION;
pub use owner::{OWNER_FILE, OwnershipError, begin_generation};
pub use location::{RemoteBackend, StorageLocation, StorageLocationError, RemoteStore};
pub use probe::{ProbeCheck, ProbeFinding, ProbeReport, probe};
pub use progress::{CatalogSnapshotFn, UploadProgress};
pub use restore::{RestoreMode, RestoreError, RestoredLog, newest_catalog_snapshot, prefixes, restore};
pub use retire::{delete_retired, retire};
pub use uploader::{UploadError, LogUploader};
pub use inventory::{GenerationSummary, ObjectTotals, StorageInventory, take_inventory};
pub use sweep::sweep_partial_uploads;
pub use monitored::{RemoteStoreHealth, RemoteRequestCounts, open_monitored};
