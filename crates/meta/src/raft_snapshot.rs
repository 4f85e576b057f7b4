//! Transfers a Raft snapshot in chunks, for the catalog's group and those of `danube-replica`.
//!
//! A chunk has no deadline, and a transfer continues after the last chunk that arrived, so a slow
//! or lossy link only delays it.

use crate::raft_proto::{
    Decoded, GroupTypes, Membership, Snapshot, SnapshotMeta, Vote, decode_log_id, decode_members,
    decode_vote, encode_log_id, encode_members, encode_vote, required,
};
use danube_wire::peer::snapshot_result::Result as ChunkResult;
use danube_wire::peer::{SnapshotChunk, SnapshotMismatch, SnapshotResult};
use openraft::errors::{ReplicationClosed, StreamingError, Unreachable};
use openraft::raft::SnapshotResponse;
use std::sync::{Mutex, PoisonError};

const CHUNK_BYTES: usize = 256 << 10;

/// Sends snapshots to one receiver.
#[derive(Debug, Default)]
pub struct SnapshotSender {
    /// The id of the snapshot that was last being sent, and how many of its bytes the receiver has.
    id: String,
    sent: usize,
}

impl SnapshotSender {
    /// Sends the rest of `snapshot` through `call`, and returns the receiver's vote once it has
    /// installed the snapshot or refused the sender.
    ///
    /// # Errors
    /// Fails if a chunk fails, or `cancel` completes.
    pub async fn send<C: GroupTypes, F: Future<Output = Result<SnapshotResult, String>>>(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed>,
        call: impl Fn(SnapshotChunk) -> F,
    ) -> Result<SnapshotResponse<C>, StreamingError<C>> {
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            sent = self.send_chunks(vote, snapshot, call) => match sent {
                Ok(vote) => Ok(SnapshotResponse::new(vote)),
                Err(why) => Err(Unreachable::from_string(why).into()),
            },
        }
    }

    async fn send_chunks<F: Future<Output = Result<SnapshotResult, String>>>(
        &mut self,
        vote: Vote,
        Snapshot { meta, snapshot: data }: Snapshot,
        call: impl Fn(SnapshotChunk) -> F,
    ) -> Result<Vote, String> {
        let id = format!("{vote} {:?} {}", meta.last_log_id.map(|last| last.index), data.len());
        if self.id != id {
            *self = SnapshotSender { id, sent: 0 };
        }
        loop {
            let end = data.len().min(self.sent + CHUNK_BYTES);
            let chunk = SnapshotChunk {
                vote: Some(encode_vote(vote)),
                last_log_id: meta.last_log_id.map(encode_log_id),
                membership: Some(encode_members(meta.last_membership.membership())),
                membership_log_id: meta.last_membership.log_id().map(encode_log_id),
                snapshot_id: self.id.clone(),
                offset: self.sent as u64,
                data: data[self.sent..end].to_vec().into(),
                is_last: end == data.len(),
            };
            let ChunkResult::Vote(theirs) = required(call(chunk).await?.result, "result")? else {
                self.sent = 0;
                return Err("the receiver has lost the beginning of the snapshot".to_owned());
            };
            let theirs = decode_vote(Some(theirs))?;
            if end == data.len() || theirs > vote {
                self.sent = 0;
                return Ok(theirs);
            }
            self.sent = end;
        }
    }
}

/// Collects the chunks of one snapshot at a time.
#[derive(Debug, Default)]
pub struct SnapshotReceiver(Mutex<PartialSnapshot>);

#[derive(Debug, Default)]
struct PartialSnapshot {
    id: String,
    data: Vec<u8>,
}

/// What the receiver of a chunk must do.
#[derive(Debug)]
pub enum Received {
    Respond(SnapshotResult),
    /// Install the snapshot under the sender's vote, and respond with [`vote_result`].
    Install(Vote, Box<Snapshot>),
}

pub fn vote_result(vote: Vote) -> SnapshotResult {
    SnapshotResult { result: Some(ChunkResult::Vote(encode_vote(vote))) }
}

impl SnapshotReceiver {
    /// Stores a chunk, unless `own_vote` shows that its sender was deposed.
    ///
    /// # Errors
    /// Fails if the chunk is malformed.
    pub fn receive(&self, chunk: SnapshotChunk, own_vote: Vote) -> Decoded<Received> {
        let vote = decode_vote(chunk.vote)?;
        let members = decode_members(required(chunk.membership, "membership")?);
        if own_vote > vote {
            return Ok(Received::Respond(vote_result(own_vote)));
        }
        let mut partial = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if chunk.offset == 0 {
            *partial = PartialSnapshot { id: chunk.snapshot_id, data: Vec::new() };
        } else if partial.id != chunk.snapshot_id || chunk.offset > partial.data.len() as u64 {
            let mismatch = SnapshotMismatch {
                expected_id: chunk.snapshot_id.clone(),
                expected_offset: 0,
                received_id: chunk.snapshot_id,
                received_offset: chunk.offset,
            };
            let result = Some(ChunkResult::Mismatch(mismatch));
            return Ok(Received::Respond(SnapshotResult { result }));
        }
        // A chunk is sent again if its response was lost.
        partial.data.truncate(chunk.offset as usize);
        partial.data.extend_from_slice(&chunk.data);
        if !chunk.is_last {
            return Ok(Received::Respond(vote_result(own_vote)));
        }
        let meta = SnapshotMeta {
            last_log_id: chunk.last_log_id.map(decode_log_id),
            last_membership: Membership::new(chunk.membership_log_id.map(decode_log_id), members),
        };
        let snapshot = std::mem::take(&mut *partial).data;
        Ok(Received::Install(vote, Box::new(Snapshot { meta, snapshot })))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::{Cell, RefCell};

    #[tokio::test]
    async fn a_transfer_continues_after_lost_responses_and_restarts_if_the_receiver_does() {
        let data = Vec::from_iter((0..5 * CHUNK_BYTES + 9).map(|at| (at % 251) as u8));
        let vote = Vote::new_committed(2, 1);
        let receiver = RefCell::new(SnapshotReceiver::default());
        let installed = RefCell::new(None);
        let calls = Cell::new(0);
        let call = async |chunk| {
            calls.set(calls.get() + 1);
            if calls.get() == 4 {
                receiver.take();
            }
            let result = match receiver.borrow().receive(chunk, vote)? {
                Received::Respond(result) => result,
                Received::Install(_, snapshot) => {
                    installed.replace(Some(snapshot.snapshot));
                    return Ok(vote_result(vote));
                }
            };
            if calls.get() % 3 == 0 { Err("the response is lost".to_owned()) } else { Ok(result) }
        };
        let mut sender = SnapshotSender::default();
        let snapshot = || Snapshot { meta: SnapshotMeta::default(), snapshot: data.clone() };
        while sender.send_chunks(vote, snapshot(), &call).await.is_err() {
            assert!(calls.get() < 20, "the transfer makes no progress");
        }
        assert!(installed.take() == Some(data));
    }
}
