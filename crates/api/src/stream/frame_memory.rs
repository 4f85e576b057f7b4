//! Counts what decoding adds to a client's frame, for as long as the frame is handled.
//!
//! The listener charges only the frame's encoded size, but a list element of two bytes can take a
//! hundred times as much memory once it is decoded.

use danube_broker_access::shares::{Account, Permit};
use danube_wire::proto::stream as proto;
use danube_wire::stream::ClientFrame;
use tonic::Status;

/// The size from which a frame is charged on its own. Smaller frames are part of each stream's
/// fixed cost, and take no lock.
const COUNTED_LEN_MIN: usize = 64 << 10;

/// Takes the memory of the frame's entries from `account`. It does not wait, because the memory is
/// in use already.
///
/// # Errors
/// `UNAVAILABLE`, with the name of the setting, if the client has its share.
pub(super) fn charge(account: &Account, frame: &ClientFrame) -> Result<Option<Permit>, Status> {
    let len = entries_len(frame);
    if len < COUNTED_LEN_MIN {
        return Ok(None);
    }
    account.try_take(len as u64).map(Some).map_err(|fault| Status::unavailable(fault.message))
}

fn entries_len(ClientFrame { batches, rest }: &ClientFrame) -> usize {
    let key_filters = rest.open_consumers.iter().map(|open| list_len(&open.key_filters));
    let topics = rest.joins.iter().map(|join| list_len(&join.topics));
    list_len(batches)
        + list_len(&rest.open_producers)
        + list_len(&rest.close_producers)
        + list_len(&rest.open_consumers)
        + list_len(&rest.joins)
        + list_len(&rest.credits)
        + list_len(&rest.settles)
        + list_len(&rest.close_consumers)
        + list_len(&rest.withdraws)
        + list_len(&rest.watches)
        + key_filters.chain(topics).chain(rest.settles.iter().map(settle_len)).sum::<usize>()
}

fn settle_len(settle: &proto::Settle) -> usize {
    let outputs = settle.emits.iter().filter_map(|emit| emit.output.as_ref());
    let spawns = settle.records.iter().filter_map(|record| record.step.as_ref()?.spawn.as_ref());
    list_len(&settle.acks)
        + list_len(&settle.nacks)
        + list_len(&settle.extensions)
        + list_len(&settle.reports)
        + list_len(&settle.parks)
        + list_len(&settle.standbys)
        + list_len(&settle.starts)
        + list_len(&settle.emits)
        + list_len(&settle.records)
        + outputs.map(|output| list_len(&output.chunks)).sum::<usize>()
        + spawns.map(spawn_len).sum::<usize>()
        + settle.results.values().map(size_of_val).sum::<usize>()
        + settle.errors.values().map(size_of_val).sum::<usize>()
}

fn spawn_len(spawn: &proto::Spawn) -> usize {
    let attributes: usize = spawn.messages.iter().map(|message| message.attributes.len()).sum();
    list_len(&spawn.messages) + attributes * size_of::<(String, String)>()
}

fn list_len<T>(entries: &[T]) -> usize {
    size_of_val(entries)
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_wire::unary::Message as _;

    #[test]
    fn every_list_of_a_settlement_counts() {
        let mut lists = 0;
        for number in 1..16_u8 {
            // One empty entry. It is an error in a scalar field, and skipped in an unknown one.
            let Ok(settle) = proto::Settle::decode(&[(number << 3) | 2, 0][..]) else { continue };
            if settle != proto::Settle::default() {
                assert!(settle_len(&settle) > 0, "field {number} is not counted");
                lists += 1;
            }
        }
        assert_eq!(lists, 11);
    }
}
