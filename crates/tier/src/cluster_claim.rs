//! The record, at the root of remote storage, of the cluster that the storage belongs to.
//!
//! Claims are numbered and created once. The one with the highest number applies.

use crate::objects::random_write_id;
use crate::remote_store::RemoteStore;
use futures::TryStreamExt;
use object_store::path::Path;
use object_store::{Error, ObjectStoreExt, PutMode};
use serde::{Deserialize, Serialize};

/// A cluster's claim to a storage location.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterClaim {
    /// The claim's number, counted from 1.
    pub generation: u64,
    /// The name of the Raft cluster.
    pub cluster: String,
    /// Random, so that brokers can tell whether they see the same storage.
    pub id: String,
    /// Set until the logs of the cluster that this one supersedes have been fenced.
    pub is_superseding: bool,
}

fn claim_path(generation: u64) -> Path {
    Path::from(format!("{}/{generation:010}", ClusterClaim::PREFIX))
}

impl ClusterClaim {
    /// The prefix below the root that holds the claims.
    pub const PREFIX: &str = "cluster";

    /// Reads the claim that applies to the storage at `root`, if there is one.
    ///
    /// # Errors
    /// Fails if the storage cannot be read or the claim is damaged.
    pub async fn read(root: &RemoteStore) -> Result<Option<ClusterClaim>, Error> {
        let listed = root.list(Some(&Path::from(ClusterClaim::PREFIX))).try_fold(
            1,
            |newest: u64, object| {
                let number = object.location.filename().and_then(|name| name.parse::<u64>().ok());
                std::future::ready(Ok(newest.max(number.unwrap_or(0))))
            },
        );
        // Listings may lag, so probe the numbers after the last listed one.
        let mut generation = listed.await?;
        let mut newest = None;
        loop {
            match root.get(&claim_path(generation)).await {
                Ok(object) => newest = Some((generation, object.bytes().await?)),
                Err(Error::NotFound { .. }) => break,
                Err(error) => return Err(error),
            }
            generation += 1;
        }
        let Some((generation, json)) = newest else { return Ok(None) };
        let claim: ClusterClaim = serde_json::from_slice(&json).map_err(|error| {
            let at = claim_path(generation);
            let why = format!("object `{at}` is damaged ({error}); restore it or delete it");
            Error::Generic { store: "cluster claim", source: why.into() }
        })?;
        Ok(Some(ClusterClaim { generation, ..claim }))
    }

    /// Tries to claim the remote storage for `cluster`, under the next number after `previous`.
    /// Another broker may win, so the caller must read the claim again.
    ///
    /// # Errors
    /// Fails if the storage cannot be written. The claim may exist nevertheless.
    pub async fn create(
        root: &RemoteStore,
        previous: Option<&ClusterClaim>,
        cluster: &str,
        is_superseding: bool,
    ) -> Result<(), Error> {
        let generation = previous.map_or(0, |previous| previous.generation) + 1;
        let id = format!("{:032x}", random_write_id().0);
        let claim = ClusterClaim { generation, cluster: cluster.to_owned(), id, is_superseding };
        let json = serde_json::to_vec(&claim).expect("a claim serializes to JSON");
        match root.put_opts(&claim_path(generation), json.into(), PutMode::Create.into()).await {
            Ok(_) | Err(Error::AlreadyExists { .. } | Error::Precondition { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
