//! Applies one replayed frame to its topic's state, with the same effect as when it was written, or
//! returns why it is malformed.

use crate::format::directory;
use crate::format::extent::BatchLocation;
use crate::format::extras::{self, AttachedProgress, FrameExtras};
use crate::format::frame::{FrameHeader, records_are_well_formed};
use crate::format::step;
use crate::recover::JournalPosition;
use crate::topic::TopicState;
use danube_core::Offset;

/// Applies the message frame at `location` to the topic. Returns the subscription progress that was
/// committed with it.
pub(crate) fn replay_messages(
    state: &mut TopicState,
    location: JournalPosition,
    header: &FrameHeader,
    payload: &[u8],
) -> Result<Vec<AttachedProgress>, String> {
    let (extras, messages) = if header.extras {
        extras::split(payload).ok_or("what is beside a frame's records does not fit")?
    } else {
        (&[][..], payload)
    };
    if !records_are_well_formed(messages, header.count) {
        return Err("a frame's records do not fit".to_owned());
    }
    let extras = if header.extras {
        FrameExtras::decode(extras).ok_or("what is beside a frame's records is not known")?
    } else {
        FrameExtras::default()
    };
    let first = header.first;
    let batch = BatchLocation {
        first,
        file: location.file,
        position: location.position,
        time: header.time,
        count: header.count,
        payload_len: header.payload_len,
    };
    if let Some(origin) = extras.origin {
        state.sequences.mark_stored(&origin, header.count, Offset(first));
    }
    if batch.end() <= state.sealed {
        return Ok(extras.attached);
    }
    if header.offset_gap {
        let next = state.committed_end;
        state.record_gap(next, first);
    }
    if first < state.committed_end {
        // Happens only after a failed sync combined with a lost file header. The later frame wins.
        tracing::warn!(
            first,
            next = state.committed_end,
            "duplicate offsets in the journal; using the later frame"
        );
        while state.index.back().is_some_and(|batch| batch.end() > first) {
            state.index.pop_back();
        }
    }
    state.committed_end = batch.end();
    state.time = state.time.max(header.time);
    state.synced_mode = header.synced_mode;
    state.tail_lost = false;
    state.push_location(batch);
    Ok(extras.attached)
}

/// Applies the records of a progress frame to the topic.
pub(crate) fn replay_progress(
    state: &mut TopicState,
    header: &FrameHeader,
    payload: &[u8],
) -> Result<(), String> {
    let records = step::decode(payload, header.count)
        .ok_or_else(|| "a frame's progress records do not fit".to_owned())?;
    records.iter().for_each(|record| state.apply(record));
    Ok(())
}

/// Applies a state frame, which holds topic metadata imported from another broker's log.
pub(crate) fn replay_state(
    state: &mut TopicState,
    header: &FrameHeader,
    payload: &[u8],
) -> Result<(), String> {
    let snapshot = directory::decode_state(payload)
        .ok_or_else(|| "what a topic had in another log is not known".to_owned())?;
    state.import_snapshot(snapshot, header.lsn);
    Ok(())
}
