//! One broker's part in the test that all brokers of a cluster share a storage location.
//!
//! The test rehearses a failover between each pair of brokers: one reads an object in the other's
//! folder and creates a fence there, which must then stop the other's write. All brokers must
//! finish a step before any begins the next.

use super::{CONTENT, ProbeRun, random, with_retries};
use crate::causes::with_causes;
use crate::remote_store::RemoteStore;
use danube_core::NodeId;
use futures::future::try_join_all;
use object_store::Error;
use object_store::path::Path;

/// Name of the object that each broker creates in its own folder.
const OBJECT: &str = "object";

/// The steps of the test on one broker. Each returns the cause of a failure as text.
pub struct SharedProbe {
    pub store: RemoteStore,
    /// Names the test's folder. All brokers use the same value.
    pub id: u64,
    pub own: NodeId,
    pub others: Vec<NodeId>,
}

impl SharedProbe {
    /// Returns a random id for a new test.
    pub fn new_id() -> u64 {
        random()
    }

    fn folder(&self, owner: NodeId) -> ProbeRun<'_> {
        let prefix = Path::from(format!("probe/{:016x}/{owner}", self.id));
        ProbeRun { store: &self.store, prefix, has_races: false, write_error: Default::default() }
    }

    /// Creates this broker's object.
    ///
    /// # Errors
    /// Fails if this broker cannot write.
    pub async fn create(&self) -> Result<(), String> {
        let folder = self.folder(self.own);
        let created = with_retries(|| folder.creates_or_finds_own(OBJECT, CONTENT)).await;
        created.map(drop).map_err(|error| failed("create an object", &error))
    }

    /// Reads the object of each other broker, and creates a fence beside it.
    ///
    /// # Errors
    /// Fails if an object is not visible, or its folder cannot be used.
    pub async fn fence_others(&self) -> Result<(), String> {
        try_join_all(self.others.iter().map(|other| self.fence(*other))).await.map(drop)
    }

    async fn fence(&self, other: NodeId) -> Result<(), String> {
        let folder = self.folder(other);
        let fence = fence_name(self.own);
        folder.content(OBJECT).await.map_err(|error| match error {
            Error::NotFound { .. } => format!("does not see the object that broker {other} wrote"),
            error => failed(&format!("read the object that broker {other} wrote"), &error),
        })?;
        let created = with_retries(|| folder.creates_or_finds_own(&fence, CONTENT)).await;
        created.map(drop).map_err(|error| failed(&format!("fence broker {other}"), &error))
    }

    /// Checks that this broker cannot overwrite the fences of the others.
    ///
    /// # Errors
    /// Fails if a write succeeds or its outcome is unknown.
    pub async fn confirm_fenced(&self) -> Result<(), String> {
        try_join_all(self.others.iter().map(|other| self.confirm(*other))).await.map(drop)
    }

    async fn confirm(&self, other: NodeId) -> Result<(), String> {
        let folder = self.folder(self.own);
        let fence = fence_name(other);
        match with_retries(|| folder.creates(&fence, b"another".to_vec())).await {
            Ok(false) => Ok(()),
            Ok(true) => Err(format!("is not stopped by the fence that broker {other} wrote")),
            Err(error) => Err(failed(&format!("test the fence of broker {other}"), &error)),
        }
    }

    /// Deletes the objects in this broker's folder, ignoring errors.
    pub async fn delete(&self) {
        self.folder(self.own).clean().await;
    }
}

fn fence_name(writer: NodeId) -> String {
    format!("fence-{writer}")
}

fn failed(action: &str, error: &Error) -> String {
    format!("cannot {action}: {}", with_causes(error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::StreamExt;
    use object_store::memory::InMemory;
    use std::sync::Arc;

    fn broker(store: &InMemory, own: u64, other: u64) -> SharedProbe {
        let store = Arc::new(store.clone());
        SharedProbe { store, id: 1, own: NodeId(own), others: vec![NodeId(other)] }
    }

    #[tokio::test]
    async fn brokers_pass_only_if_writes_are_visible_in_both_directions() {
        let shared = InMemory::new();
        let first = broker(&shared, 2, 3);
        let second = broker(&shared, 3, 2);
        first.create().await.unwrap();
        second.create().await.unwrap();

        let separate = broker(&InMemory::new(), 3, 2).fence_others().await;
        assert_eq!(separate.unwrap_err(), "does not see the object that broker 2 wrote");

        // A replica shows the other's objects, but keeps its own writes to itself.
        let replica = shared.fork();
        broker(&replica, 3, 2).fence_others().await.unwrap();
        let unfenced = broker(&shared.fork(), 2, 3).confirm_fenced().await;
        assert_eq!(unfenced.unwrap_err(), "is not stopped by the fence that broker 3 wrote");

        for (writer, fenced) in [(&first, &second), (&second, &first)] {
            writer.fence_others().await.unwrap();
            fenced.confirm_fenced().await.unwrap();
        }
        first.delete().await;
        second.delete().await;
        assert_eq!(first.store.list(None).count().await, 0);
    }
}
