//! Encodes the subscription progress records that are specific to task queues: leases, saved task
//! state, deduplication keys and final outcomes.

mod log;

use crate::format::input::ByteReader;
use danube_core::delivery::LeaseToken;
use danube_core::delivery::notes::{NoteKind, TaskNote};
use danube_core::delivery::records::{
    DedupEntry, EndReason, EndedRange, Hold, Isolation, Lease, OutcomeScope, ParkState,
    SavedTaskState, Suspicion, TaskStep,
};
use danube_core::delivery::task_log::{DeferralId, SpawnId};
use danube_core::task::{DiscardReason, KeyHash};
use danube_core::{ConsumerId, Offset, RetryPolicy, WallMs};
use std::sync::Arc;

const LEASED: u8 = 6;
const SAVED: u8 = 7;
const KEYED: u8 = 8;
const ENDED: u8 = 9;
const REJECTED: u8 = 10;
const SAVED_YES_OR_NO: u8 = 11;
const NOTED: u8 = 12;
const ENDED_RANGE: u8 = 13;
const DUPLICATED: u8 = 14;
const SCOPED: u8 = 15;
const STARTED: u8 = 16;
const HELD: u8 = 17;
const SUSPECTED: u8 = 18;
const RETRIES_AT: u8 = 19;
const LOGGED: u8 = 20;
const SPAWNING: u8 = 21;
const CANCELLING: u8 = 22;
const SAVED_WITH_HOLD: u8 = 23;
const DEFERRING: u8 = 24;
const SPAWNING_DEFERRED: u8 = 25;
const HANDING_OVER: u8 = 26;
const BEGINNING: u8 = 27;
const DECLARED: u8 = 28;
/// The final outcomes of a task, indexed by their stored code. The codes of [`DiscardReason::ALL`]
/// follow.
const ENDINGS: [EndReason; 5] = [
    EndReason::Cancelled,
    EndReason::Duplicate,
    EndReason::DeadLettered,
    EndReason::Dropped,
    EndReason::Replayed,
];

pub(super) fn encode(step: &TaskStep, out: &mut Vec<u8>) {
    match step {
        TaskStep::Leased(offset, Lease { consumer, attempt, epoch, since, until, key, root }) => {
            out.push(LEASED);
            put_numbers(out, [offset.0, consumer.0, since.0, until.0]);
            out.extend([*attempt, *epoch].map(u32::to_le_bytes).as_flattened());
            put_bytes(out, key.as_bytes());
            put_optional(out, root.as_deref().map(str::as_bytes), put_bytes);
        }
        TaskStep::Saved(
            offset,
            SavedTaskState { reported, status, checkpoint, answer, parked, is_yes_or_no, hold },
        ) => {
            out.push(match hold {
                Some(_) => SAVED_WITH_HOLD,
                None if *is_yes_or_no => SAVED_YES_OR_NO,
                None => SAVED,
            });
            put_numbers(out, [offset.0, reported.0]);
            put_bytes(out, status.as_bytes());
            put_bytes(out, checkpoint);
            put_optional(out, answer.as_deref(), put_bytes);
            put_optional(out, parked.as_ref(), |out, parked| {
                put_numbers(out, [parked.since.0]);
                put_optional(out, parked.until.map(|until| [until.0]), put_numbers);
                put_bytes(out, parked.reason.as_bytes());
            });
            if let Some(hold) = hold {
                put_numbers(out, [hold.since.0]);
                put_bytes(out, hold.reason.as_bytes());
            }
        }
        TaskStep::Noted(offset, notes) => {
            out.push(NOTED);
            put_numbers(out, [offset.0]);
            out.extend((notes.len() as u32).to_le_bytes());
            notes.iter().for_each(|note| put_note(out, note));
        }
        TaskStep::Dedup(key, keyed) => {
            out.push(KEYED);
            out.extend(key.0);
            put_optional(out, *keyed, |out, keyed| {
                put_numbers(out, [keyed.offset.0, keyed.until.0]);
                put_optional(out, keyed.after.map(|after| [after.0]), put_numbers);
            });
        }
        TaskStep::Started(offset) => {
            out.push(STARTED);
            put_numbers(out, [offset.0]);
        }
        TaskStep::Held(offset, LeaseToken { subject_hash, issued_at }) => {
            out.push(HELD);
            put_numbers(out, [offset.0, *subject_hash, issued_at.0]);
        }
        TaskStep::Suspected(
            offset,
            Suspicion { deaths, standby_deaths, isolation, is_standby },
        ) => {
            out.push(SUSPECTED);
            put_numbers(out, [offset.0]);
            out.extend([*deaths, *standby_deaths, *isolation as u8, u8::from(*is_standby)]);
        }
        TaskStep::RetriesAt(offset, at) => {
            out.push(RETRIES_AT);
            put_numbers(out, [offset.0, at.0]);
        }
        TaskStep::Logged(offset, state) => {
            out.push(LOGGED);
            put_numbers(out, [offset.0]);
            log::put_log(out, state);
        }
        TaskStep::Deferring(DeferralId { task, entry }, deferral) => {
            out.push(DEFERRING);
            put_numbers(out, [task.0, entry.producer, entry.first_sequence]);
            put_optional(out, deferral.as_deref(), log::put_deferral);
        }
        TaskStep::Spawning(id, Some(spawn)) if spawn.parent_end.is_some() => {
            out.push(SPAWNING_DEFERRED);
            put_numbers(out, [id.producer, id.first_sequence]);
            log::put_deferred_spawn(out, *spawn);
        }
        TaskStep::Spawning(id, spawn) => {
            out.push(SPAWNING);
            put_numbers(out, [id.producer, id.first_sequence]);
            put_optional(out, *spawn, log::put_spawn);
        }
        TaskStep::HandingOver(offset, handover) => {
            out.push(HANDING_OVER);
            put_numbers(out, [offset.0]);
            put_optional(out, *handover, log::put_handover);
        }
        TaskStep::Beginning(offset, first) => {
            out.push(BEGINNING);
            put_numbers(out, [offset.0]);
            put_optional(out, first.as_deref(), log::put_first_log);
        }
        TaskStep::Declared(offset, RetryPolicy { retries, backoff_ms }) => {
            out.push(DECLARED);
            put_numbers(out, [offset.0]);
            put_optional(out, *retries, |out, retries| out.extend(retries.to_le_bytes()));
            put_optional(out, backoff_ms.map(|ms| [ms]), put_numbers);
        }
        TaskStep::Cancelling(offset, cancelled) => {
            out.push(CANCELLING);
            put_numbers(out, [offset.0]);
            put_optional(out, *cancelled, log::put_cancelled);
        }
        TaskStep::Rejected(offset) => {
            out.push(REJECTED);
            put_numbers(out, [offset.0]);
        }
        TaskStep::Ended(offset, ending) => {
            out.push(ENDED);
            put_numbers(out, [offset.0]);
            out.push(ending_code(*ending));
        }
        TaskStep::EndedRange(EndedRange { first, end, reason }) => {
            out.push(ENDED_RANGE);
            put_numbers(out, [first.0, end.0]);
            out.push(ending_code(*reason));
        }
        TaskStep::Duplicated { offset, original } => {
            out.push(DUPLICATED);
            put_numbers(out, [offset.0, original.0]);
        }
        TaskStep::Scoped(OutcomeScope { known_from, purged_to, lowest_seek, has_workers }) => {
            out.push(SCOPED);
            put_numbers(out, [known_from.0, purged_to.0]);
            put_optional(out, lowest_seek.map(|seek| [seek.0]), put_numbers);
            out.push((*has_workers).into());
        }
    }
}

pub(super) fn decode(kind: u8, input: &mut ByteReader<'_>) -> Option<TaskStep> {
    Some(match kind {
        LEASED => TaskStep::Leased(
            offset(input)?,
            Lease {
                consumer: ConsumerId(input.u64()?),
                since: time(input)?,
                until: time(input)?,
                attempt: input.u32()?,
                epoch: input.u32()?,
                key: input.text()?.into(),
                root: optional(input, |input| input.text().map(Arc::from))?,
            },
        ),
        SAVED | SAVED_YES_OR_NO | SAVED_WITH_HOLD => TaskStep::Saved(
            offset(input)?,
            SavedTaskState {
                reported: time(input)?,
                status: input.text()?.into(),
                checkpoint: bytes(input)?,
                answer: optional(input, bytes)?,
                parked: optional(input, parked)?,
                is_yes_or_no: kind == SAVED_YES_OR_NO,
                hold: if kind == SAVED_WITH_HOLD { Some(hold(input)?) } else { None },
            },
        ),
        NOTED => TaskStep::Noted(offset(input)?, notes(input)?),
        KEYED => TaskStep::Dedup(KeyHash(input.take()?), optional(input, keyed)?),
        ENDED => TaskStep::Ended(offset(input)?, ending(input)?),
        ENDED_RANGE => TaskStep::EndedRange(EndedRange {
            first: offset(input)?,
            end: offset(input)?,
            reason: ending(input)?,
        }),
        DUPLICATED => TaskStep::Duplicated { offset: offset(input)?, original: offset(input)? },
        SCOPED => TaskStep::Scoped(OutcomeScope {
            known_from: offset(input)?,
            purged_to: offset(input)?,
            lowest_seek: optional(input, offset)?,
            has_workers: input.flag()?,
        }),
        STARTED => TaskStep::Started(offset(input)?),
        HELD => TaskStep::Held(
            offset(input)?,
            LeaseToken { subject_hash: input.u64()?, issued_at: time(input)? },
        ),
        SUSPECTED => TaskStep::Suspected(
            offset(input)?,
            Suspicion {
                deaths: input.u8()?,
                standby_deaths: input.u8()?,
                isolation: *Isolation::ALL.get(usize::from(input.u8()?))?,
                is_standby: input.flag()?,
            },
        ),
        RETRIES_AT => TaskStep::RetriesAt(offset(input)?, time(input)?),
        LOGGED => TaskStep::Logged(offset(input)?, Box::new(log::task_log(input)?)),
        SPAWNING => TaskStep::Spawning(spawn_id(input)?, optional(input, log::spawn)?),
        DEFERRING => TaskStep::deferring(
            DeferralId { task: offset(input)?, entry: spawn_id(input)? },
            optional(input, log::deferral)?,
        ),
        SPAWNING_DEFERRED => TaskStep::Spawning(
            spawn_id(input)?,
            Some(log::deferred_spawn(input).filter(|spawn| spawn.parent_end.is_some())?),
        ),
        HANDING_OVER => TaskStep::HandingOver(offset(input)?, optional(input, log::handover)?),
        BEGINNING => {
            TaskStep::Beginning(offset(input)?, optional(input, log::first_log)?.map(Box::new))
        }
        CANCELLING => TaskStep::Cancelling(offset(input)?, optional(input, log::cancelled)?),
        DECLARED => TaskStep::Declared(
            offset(input)?,
            RetryPolicy { retries: optional(input, count)?, backoff_ms: optional(input, millis)? },
        ),
        REJECTED => TaskStep::Rejected(offset(input)?),
        _ => return None,
    })
}

/// Returns the final outcomes in the order of their codes.
fn endings() -> impl Iterator<Item = EndReason> {
    ENDINGS.into_iter().chain(DiscardReason::ALL.map(EndReason::from))
}

fn ending_code(ending: EndReason) -> u8 {
    endings().position(|known| known == ending).expect("every outcome has a code") as u8
}

fn ending(input: &mut ByteReader<'_>) -> Option<EndReason> {
    endings().nth(input.u8()?.into())
}

fn put_numbers<const N: usize>(out: &mut Vec<u8>, numbers: [u64; N]) {
    out.extend(numbers.map(u64::to_le_bytes).as_flattened());
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    // 4 GiB cannot pass the frame limit, so the cast loses nothing.
    out.extend((bytes.len() as u32).to_le_bytes());
    out.extend(bytes);
}

fn put_optional<T>(out: &mut Vec<u8>, value: Option<T>, put: impl FnOnce(&mut Vec<u8>, T)) {
    out.push(value.is_some().into());
    if let Some(value) = value {
        put(out, value);
    }
}

fn put_note(out: &mut Vec<u8>, note: &TaskNote) {
    out.push(note.kind as u8);
    put_numbers(out, [note.at.0, note.started.0]);
    for text in [&note.principal, &note.detail, &note.worker] {
        put_bytes(out, text.as_bytes());
    }
}

fn notes(input: &mut ByteReader<'_>) -> Option<Arc<[TaskNote]>> {
    let mut notes = Vec::new();
    for _ in 0..input.u32()? {
        notes.push(TaskNote {
            kind: *NoteKind::ALL.get(usize::from(input.u8()?))?,
            at: time(input)?,
            started: time(input)?,
            principal: input.text()?.into(),
            detail: input.text()?.into(),
            worker: input.text()?.into(),
        });
    }
    Some(notes.into())
}

fn offset(input: &mut ByteReader<'_>) -> Option<Offset> {
    input.u64().map(Offset)
}

fn spawn_id(input: &mut ByteReader<'_>) -> Option<SpawnId> {
    Some(SpawnId { producer: input.u64()?, first_sequence: input.u64()? })
}

fn time(input: &mut ByteReader<'_>) -> Option<WallMs> {
    input.u64().map(WallMs)
}

fn bytes(input: &mut ByteReader<'_>) -> Option<Arc<[u8]>> {
    let len = input.u32()?;
    input.bytes(len as usize).map(Arc::from)
}

fn optional<T>(
    input: &mut ByteReader<'_>,
    take: fn(&mut ByteReader<'_>) -> Option<T>,
) -> Option<Option<T>> {
    if input.flag()? { take(input).map(Some) } else { Some(None) }
}

fn count(input: &mut ByteReader<'_>) -> Option<u32> {
    input.u32()
}

fn millis(input: &mut ByteReader<'_>) -> Option<u64> {
    input.u64()
}

fn hold(input: &mut ByteReader<'_>) -> Option<Arc<Hold>> {
    Some(Arc::new(Hold { since: time(input)?, reason: input.text()?.into() }))
}

fn parked(input: &mut ByteReader<'_>) -> Option<ParkState> {
    Some(ParkState {
        since: time(input)?,
        until: optional(input, time)?,
        reason: input.text()?.into(),
    })
}

fn keyed(input: &mut ByteReader<'_>) -> Option<DedupEntry> {
    Some(DedupEntry {
        offset: offset(input)?,
        until: time(input)?,
        after: optional(input, offset)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns each step's bytes as a line of hex, having checked that only all of them decode.
    fn checked_hex(steps: impl IntoIterator<Item = TaskStep>) -> String {
        let mut golden = String::new();
        for step in steps {
            let mut bytes = Vec::new();
            encode(&step, &mut bytes);
            let decode_first = |len: usize| decode(bytes[0], &mut ByteReader(&bytes[1..len]));
            assert_eq!(decode_first(bytes.len()), Some(step));
            assert!((1..bytes.len()).all(|len| decode_first(len).is_none()));
            golden.extend(bytes.iter().map(|byte| format!("{byte:02x}")));
            golden.push('\n');
        }
        golden
    }

    #[test]
    fn outcome_steps_match_the_golden_file_and_reject_truncation() {
        let first = Offset(1);
        let end = Offset(2);
        let scope = OutcomeScope {
            known_from: first,
            purged_to: end,
            lowest_seek: Some(Offset(3)),
            has_workers: true,
        };
        let steps = [
            TaskStep::EndedRange(EndedRange { first, end, reason: EndReason::Duplicate }),
            TaskStep::Duplicated { offset: first, original: end },
            TaskStep::Scoped(scope),
        ];
        let discards = DiscardReason::ALL.map(|reason| TaskStep::Ended(first, reason.into()));
        let golden = checked_hex(steps.into_iter().chain(discards));
        expect_test::expect_file!["../../../../docs/formats/golden/task-outcomes.hex"]
            .assert_eq(&golden);
    }

    #[test]
    fn suspicions_and_retry_times_match_the_golden_file_and_reject_truncation() {
        let suspected = Isolation::ALL.map(|isolation| {
            let is_standby = isolation == Isolation::Unstarted;
            let suspicion = Suspicion { deaths: 2, standby_deaths: 3, isolation, is_standby };
            TaskStep::Suspected(Offset(1), suspicion)
        });
        let golden =
            checked_hex(suspected.into_iter().chain([TaskStep::RetriesAt(Offset(1), WallMs(2))]));
        expect_test::expect_file!["../../../../docs/formats/golden/task-suspects.hex"]
            .assert_eq(&golden);
    }

    #[test]
    fn declared_retries_match_the_golden_file_and_reject_truncation() {
        let both = RetryPolicy { retries: Some(2), backoff_ms: Some(3) };
        let retries = [both, RetryPolicy::default()];
        let golden = checked_hex(retries.map(|retry| TaskStep::Declared(Offset(1), retry)));
        expect_test::expect_file!["../../../../docs/formats/golden/task-declared.hex"]
            .assert_eq(&golden);
    }

    #[test]
    fn a_started_task_is_stored_as_step_16() {
        let step = TaskStep::Started(Offset(1));
        let mut bytes = Vec::new();
        encode(&step, &mut bytes);
        assert_eq!(decode(bytes[0], &mut ByteReader(&bytes[1..])), Some(step));
        let golden: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        expect_test::expect_file!["../../../../docs/formats/golden/task-started.hex"]
            .assert_eq(&(golden + "\n"));
    }

    #[test]
    fn the_token_of_a_lease_matches_the_golden_file_and_rejects_truncation() {
        let subject = danube_core::name::PrincipalName::parse("a").expect("a valid name");
        let subject_hash = LeaseToken::hash_subject(&subject);
        let step = TaskStep::Held(Offset(1), LeaseToken { subject_hash, issued_at: WallMs(2) });
        let mut bytes = Vec::new();
        encode(&step, &mut bytes);
        let decode_first = |len: usize| decode(bytes[0], &mut ByteReader(&bytes[1..len]));
        assert_eq!(decode_first(bytes.len()), Some(step));
        assert!((1..bytes.len()).all(|len| decode_first(len).is_none()));
        let golden: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        expect_test::expect_file!["../../../../docs/formats/golden/lease-token.hex"]
            .assert_eq(&(golden + "\n"));
    }

    #[test]
    fn task_steps_match_the_golden_file_and_reject_truncation() {
        let at = Offset(1);
        let since = WallMs(2);
        let until = WallMs(3);
        let lease = Lease {
            consumer: ConsumerId(4),
            attempt: 5,
            epoch: 6,
            since,
            until,
            key: "k".into(),
            root: Some("t".into()),
        };
        let saved = SavedTaskState {
            reported: WallMs(7),
            status: "s".into(),
            checkpoint: [0xcc].into(),
            answer: Some([0xaa].into()),
            parked: Some(ParkState { since, until: Some(until), reason: "r".into() }),
            is_yes_or_no: false,
            hold: None,
        };
        let note = |kind| TaskNote {
            kind,
            at: until,
            principal: "p".into(),
            detail: "d".into(),
            worker: "w".into(),
            started: since,
        };
        let hold = Some(Arc::new(Hold { since, reason: "h".into() }));
        let of_parks = [
            TaskStep::Saved(at, SavedTaskState { is_yes_or_no: true, ..saved.clone() }),
            TaskStep::Noted(at, NoteKind::ALL.map(note).into()),
            TaskStep::Saved(at, SavedTaskState { hold, ..saved.clone() }),
        ];
        let steps = [
            TaskStep::Leased(at, lease),
            TaskStep::Saved(at, saved),
            TaskStep::Saved(at, SavedTaskState::default()),
            TaskStep::Dedup(
                KeyHash::of("a"),
                Some(DedupEntry { offset: Offset(8), after: Some(at), until }),
            ),
            TaskStep::Dedup(KeyHash::of("a"), None),
        ];
        let mut golden = String::new();
        let endings = ENDINGS.map(|ending| TaskStep::Ended(at, ending));
        for step in steps.into_iter().chain(endings).chain([TaskStep::Rejected(at)]).chain(of_parks)
        {
            let mut bytes = Vec::new();
            encode(&step, &mut bytes);
            assert_eq!(decode(bytes[0], &mut ByteReader(&bytes[1..])), Some(step));
            assert!(
                (1..bytes.len())
                    .all(|len| decode(bytes[0], &mut ByteReader(&bytes[1..len])).is_none())
            );
            golden.extend(bytes.iter().map(|byte| format!("{byte:02x}")).chain(["\n".to_owned()]));
        }
        expect_test::expect_file!["../../../../docs/formats/golden/task-steps.hex"]
            .assert_eq(&golden);
    }
}
