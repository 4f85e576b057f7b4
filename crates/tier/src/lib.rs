//! Remote storage for the log: an object store or a file system shared by several machines.
//!
//! A [`StorageLocation`] opens as a [`RemoteStore`], and [`probe`] checks that it behaves
//! correctly. On each start a broker [begins a log generation](begin_generation) there and
//! [uploads](LogUploader) its journal. If the machine is lost, another broker can [`restore`] the
//! log. Catalog snapshots are stored with the log as opaque bytes.
//!
//! Invariant: fencing and remote durability rely on atomic create-if-absent. An object store that
//! lets two writers create the same object is rejected.

mod away;
mod base;
mod buffer;
mod causes;
mod cost;
mod folder_access;
mod inherit;
mod objects;
mod owner;
mod pack;
mod place;
mod probe;
mod progress;
mod redacted;
mod restore;
mod retire;
mod ship;
mod survey;
mod sweep;
mod watched;

pub use away::AwayDisk;
pub use away::room::LocalRetention;
pub use buffer::{Buffer, BufferError, Buffering};
pub use cost::{Cost, Costs};
pub use folder_access::{FolderError, check_folder};
pub use inherit::{Inheritance, States};
pub use objects::OBJECT_VERSION;
pub use owner::{OWNER_FILE, OwnerError, begin};
pub use place::{Backend, Place, PlaceError, Store};
pub use probe::{Check, Finding, Report, probe};
pub use progress::{Beside, Shipped};
pub use restore::{Owner, RestoreError, Restored, newest_beside, prefixes, restore};
pub use retire::{delete_retired, retire};
pub use ship::{ShipError, Shipping};
pub use survey::{LogNote, Sum, Survey, survey};
pub use sweep::keep_sweeping;
pub use watched::{Pulse, Requests, watch};
