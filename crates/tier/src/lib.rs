//! The log's second home: an object store, or a file system that several machines share.
//!
//! A [`Place`] says where that is and is opened as a store; [`probe`] tries whether the store keeps its word. A broker
//! [begins](begin) a log there and [ships](Shipping) to it what it journals; when its machine is gone, another one
//! [goes on](restore) from there. What this leaves to others: the journal, and the catalog, which is bytes here.
//!
//! Law: what is acknowledged by a store rests on objects that are created once. A store on which two can create the
//! same object is refused, and told why.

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
