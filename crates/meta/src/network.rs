//! openraft's network traits, implemented with peer RPCs. A peer counts as unreachable if it
//! refuses the connection or a different broker responds at its address.

use crate::cluster::Cluster;
use crate::peers::{Answer, Ask, Part, Unsent};
use crate::types::{Types, Vote};
use openraft::BasicNode;
use openraft::error::{
    InstallSnapshotError, NetworkError, RPCError, RaftError, RemoteError, Unreachable,
};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use serde::de::DeserializeOwned;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// Backoff between attempts to reach an unreachable peer. It is short because these attempts also
/// detect that a broker has died or returned.
const AGAIN: Duration = Duration::from_millis(150);

/// Creates a Raft RPC client for each peer.
#[derive(Debug, Clone)]
pub(crate) struct Network(pub(crate) Arc<Cluster>);

/// Sends Raft RPCs to one peer.
#[derive(Debug)]
pub(crate) struct Way {
    cluster: Arc<Cluster>,
    to: u64,
    address: String,
    /// Whether the last RPC to this peer failed, so that only the first of a series of failures is
    /// logged.
    is_told: bool,
}

type Failed<E> = RPCError<u64, BasicNode, E>;

impl RaftNetworkFactory<Types> for Network {
    type Network = Way;

    async fn new_client(&mut self, to: u64, at: &BasicNode) -> Way {
        Way { cluster: Arc::clone(&self.0), to, address: at.addr.clone(), is_told: false }
    }
}

impl Way {
    async fn ask<T: DeserializeOwned, E: std::error::Error>(
        &mut self,
        ask: Ask,
        rest: &[u8],
    ) -> Result<T, Failed<E>> {
        let replicates = !matches!(ask, Ask::Vote(_));
        let answer: Result<Answer<T>, Unsent> =
            self.cluster.ask((Some(self.to), &self.address), ask, rest).await;
        let answer = match answer {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(refusal)) => {
                let why = io::Error::other(crate::cluster::fault(refusal).message);
                Err(RPCError::Unreachable(Unreachable::new(&why)))
            }
            Err(unsent) if unsent.is_refused => {
                Err(RPCError::Unreachable(Unreachable::new(&unsent)))
            }
            Err(unsent) => Err(RPCError::Network(NetworkError::new(&unsent))),
        };
        let was_told = std::mem::replace(&mut self.is_told, answer.is_err());
        if let (Err(why), true) = (&answer, replicates && !was_told) {
            tracing::warn!(broker = self.to, %why, "failed to replicate the catalog to a broker");
        }
        answer
    }
}

impl RaftNetwork<Types> for Way {
    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(AGAIN))
    }

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, Failed<RaftError<u64>>> {
        self.ask(Ask::Append(Box::new(request)), &[]).await
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<Types>,
        _: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, Failed<RaftError<u64, InstallSnapshotError>>> {
        let InstallSnapshotRequest { vote, meta, offset, data, done } = request;
        let ask = Ask::Snapshot(Box::new(Part { vote, meta, offset, done }));
        let taken: Result<Vote, InstallSnapshotError> = self.ask(ask, &data).await?;
        taken.map(|vote| InstallSnapshotResponse { vote }).map_err(|error| {
            RPCError::RemoteError(RemoteError::new(self.to, RaftError::APIError(error)))
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        _: RPCOption,
    ) -> Result<VoteResponse<u64>, Failed<RaftError<u64>>> {
        self.ask(Ask::Vote(request), &[]).await
    }
}
