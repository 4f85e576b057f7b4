//! The handle to an open object store.

use object_store::ObjectStore;
use std::sync::Arc;

/// An open object store client whose paths are relative to the storage location's root.
pub type RemoteStore = Arc<dyn ObjectStore>;
