//! Additions to openraft's rules that the catalog's group and those of `danube-replica` share.

use crate::raft_proto::{GroupTypes, LogId, Vote};
use openraft::Raft;
use openraft::errors::RaftError;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest};
use openraft::storage::RaftStateMachine;

/// Returns whether a later leader's entry `other` conflicts with the entry `committed`, so that no
/// valid Raft log could contain both.
///
/// Raft rules out a conflict with a committed entry, unless a voter was restored from an older copy
/// of its files and helped to elect the later leader. openraft panics or mixes the two logs if it
/// sees such an entry.
pub fn contradicts(committed: Option<LogId>, other: LogId) -> bool {
    committed.is_some_and(|committed| {
        (other > committed && other.index <= committed.index)
            || (other < committed && other.index >= committed.index)
    })
}

/// Returns whether a follower with `own_vote` would accept `request`, although it
/// [contradicts](contradicts) `committed`.
pub fn append_contradicts<C: GroupTypes>(
    request: &AppendEntriesRequest<C>,
    own_vote: Vote,
    committed: Option<LogId>,
) -> bool {
    let entries = request.entries.iter().map(|entry| entry.log_id);
    request.vote >= own_vote
        && entries.chain(request.prev_log_id).any(|other| contradicts(committed, other))
}

/// Passes an append request to openraft. `own_vote` is the vote that this member has stored.
///
/// openraft remembers the commit index of any append request, even a rejected one, and announces it
/// if it becomes the leader. After a voter was restored from an older copy, the new log may lack
/// that entry. This function therefore rejects a deposed leader itself, and ignores a commit index
/// that is not from the sender's own term.
///
/// # Errors
/// Fails if Raft has stopped.
pub async fn append_entries<C: GroupTypes, SM: RaftStateMachine<C>>(
    raft: &Raft<C, SM>,
    mut request: AppendEntriesRequest<C>,
    own_vote: Vote,
) -> Result<AppendResult<C>, RaftError<C>> {
    if request.vote < own_vote {
        return Ok(Err(AppendError::HigherVote(own_vote)));
    }
    let leader = request.vote.leader_id;
    request.leader_commit = request.leader_commit.filter(|commit| commit.leader_id == leader);
    raft.append_entries(request).await
}

/// Ends the lease of a leader that is known to be gone, so that this follower can vote at once.
/// That is safe because no read relies on the lease; it only prevents needless elections.
pub async fn end_leader_lease<C: GroupTypes, SM: RaftStateMachine<C>>(
    raft: &Raft<C, SM>,
    vote: Vote,
) {
    // Simulate a leadership transfer from the leader to itself, which ends its lease without naming
    // a successor. The call fails only if Raft has stopped.
    let transfer = TransferLeaderRequest::new(vote, vote.leader_id.node_id, None);
    let _ = raft.handle_transfer_leader(transfer).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft_proto::log_id;

    #[test]
    fn only_an_entry_that_cannot_share_a_log_with_the_committed_one_contradicts_it() {
        let check = |term, index| contradicts(Some(log_id(3, 1, 10)), log_id(term, 1, index));
        assert_eq!([check(2, 9), check(3, 9), check(3, 10), check(4, 11)], [false; 4]);
        assert_eq!([check(4, 9), check(4, 10), check(2, 10), check(2, 11)], [true; 4]);
        assert!(!contradicts(None, log_id(4, 1, 0)));
    }
}
