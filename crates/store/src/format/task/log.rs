//! Encodes the state of a task's step log and output, its pending spawns and its cancellation.

use super::{ending_code, endings, offset, optional, put_numbers, put_optional, spawn_id};
use crate::format::input::ByteReader;
use danube_core::SubscriptionId;
use danube_core::delivery::task_log::{
    CancelledLog, Chain, Deferral, DeferralTerms, Emitted, EndSet, FirstLog, Handover,
    HandoverKind, Link, LogHead, LogWait, ParentEnd, PendingSpawn, Predecessor, StepCounts,
    TaskLog,
};
use danube_core::task::KeyHash;

const IS_REWRITTEN: u8 = 1;
const KEEPS_OUTPUT: u8 = 2;
const TRACKS_SIGNALS: u8 = 4;
const HAS_SUCCESSOR: u8 = 8;
const ALL_FLAGS: u8 = 15;

fn put_counts<const N: usize>(out: &mut Vec<u8>, counts: [u32; N]) {
    out.extend(counts.map(u32::to_le_bytes).as_flattened());
}

fn put_link(out: &mut Vec<u8>, Link { record, first, bytes_before }: Link) {
    put_numbers(out, [record.0]);
    put_counts(out, [first, bytes_before]);
}

fn link(input: &mut ByteReader<'_>) -> Option<Link> {
    Some(Link { record: offset(input)?, first: input.u32()?, bytes_before: input.u32()? })
}

fn put_chain(out: &mut Vec<u8>, Chain { oldest, last, skips, records, len, bytes }: Chain) {
    put_numbers(out, [oldest.0]);
    put_link(out, last);
    skips.into_iter().for_each(|skip| put_optional(out, skip, put_link));
    put_counts(out, [records, len, bytes]);
}

fn chain(input: &mut ByteReader<'_>) -> Option<Chain> {
    Some(Chain {
        oldest: offset(input)?,
        last: link(input)?,
        skips: [optional(input, link)?, optional(input, link)?],
        records: input.u32()?,
        len: input.u32()?,
        bytes: input.u32()?,
    })
}

pub(super) fn put_log(out: &mut Vec<u8>, log: &TaskLog) {
    let TaskLog {
        steps,
        output,
        counts,
        emitted,
        retry_base,
        wait,
        is_rewritten,
        keeps_output,
        tracks_signals,
        has_successor,
    } = *log;
    let StepCounts {
        recorded,
        signals,
        signal_bytes,
        last_signal,
        unconfirmed,
        children,
        outcomes,
    } = counts;
    put_optional(out, steps, put_chain);
    put_optional(out, output, put_chain);
    put_counts(
        out,
        [recorded, signals, signal_bytes, last_signal, unconfirmed, children, outcomes],
    );
    put_counts(out, [emitted.attempt, emitted.epoch, emitted.records, retry_base]);
    put_optional(out, wait.map(|wait| [wait.outcomes]), put_counts);
    out.push(
        u8::from(is_rewritten) * IS_REWRITTEN
            + u8::from(keeps_output) * KEEPS_OUTPUT
            + u8::from(tracks_signals) * TRACKS_SIGNALS
            + u8::from(has_successor) * HAS_SUCCESSOR,
    );
}

pub(super) fn task_log(input: &mut ByteReader<'_>) -> Option<TaskLog> {
    let log = TaskLog {
        steps: optional(input, chain)?,
        output: optional(input, chain)?,
        counts: StepCounts {
            recorded: input.u32()?,
            signals: input.u32()?,
            signal_bytes: input.u32()?,
            last_signal: input.u32()?,
            unconfirmed: input.u32()?,
            children: input.u32()?,
            outcomes: input.u32()?,
        },
        emitted: Emitted { attempt: input.u32()?, epoch: input.u32()?, records: input.u32()? },
        retry_base: input.u32()?,
        wait: optional(input, |input| Some(LogWait { outcomes: input.u32()? }))?,
        ..TaskLog::default()
    };
    let flags = input.u8().filter(|flags| flags & !ALL_FLAGS == 0)?;
    Some(TaskLog {
        is_rewritten: flags & IS_REWRITTEN != 0,
        keeps_output: flags & KEEPS_OUTPUT != 0,
        tracks_signals: flags & TRACKS_SIGNALS != 0,
        has_successor: flags & HAS_SUCCESSOR != 0,
        ..log
    })
}

pub(super) fn put_spawn(out: &mut Vec<u8>, spawn: PendingSpawn) {
    let PendingSpawn { task, index, position, record, is_detached, parent_end: _ } = spawn;
    put_numbers(out, [task.0, record.0]);
    put_counts(out, [index, position]);
    out.push(is_detached.into());
}

pub(super) fn spawn(input: &mut ByteReader<'_>) -> Option<PendingSpawn> {
    Some(PendingSpawn {
        task: offset(input)?,
        record: offset(input)?,
        index: input.u32()?,
        position: input.u32()?,
        is_detached: input.flag()?,
        parent_end: None,
    })
}

pub(super) fn put_deferred_spawn(out: &mut Vec<u8>, spawn: PendingSpawn) {
    put_spawn(out, spawn);
    out.push(match spawn.parent_end {
        None => 0,
        Some(ParentEnd::Done) => 1,
        Some(ParentEnd::Unacked(reason)) => 2 + ending_code(reason),
    });
}

pub(super) fn deferred_spawn(input: &mut ByteReader<'_>) -> Option<PendingSpawn> {
    let spawn = spawn(input)?;
    let parent_end = match input.u8()? {
        0 => None,
        1 => Some(ParentEnd::Done),
        code => Some(ParentEnd::Unacked(endings().nth(usize::from(code - 2))?)),
    };
    Some(PendingSpawn { parent_end, ..spawn })
}

pub(super) fn put_deferral(out: &mut Vec<u8>, deferral: &Deferral) {
    let DeferralTerms { on, count, digest } = deferral.terms;
    out.push(on.0);
    put_counts(out, [count]);
    out.extend(digest.0);
    put_deferred_spawn(out, deferral.spawn);
}

pub(super) fn deferral(input: &mut ByteReader<'_>) -> Option<Deferral> {
    let terms = DeferralTerms {
        on: EndSet(input.u8()?),
        count: input.u32()?,
        digest: KeyHash(input.take()?),
    };
    Some(Deferral { terms, spawn: deferred_spawn(input)? })
}

pub(super) fn put_cancelled(out: &mut Vec<u8>, CancelledLog { oldest, head }: CancelledLog) {
    put_numbers(out, [oldest.0, head.last.0]);
    put_counts(out, [head.len]);
}

pub(super) fn cancelled(input: &mut ByteReader<'_>) -> Option<CancelledLog> {
    Some(CancelledLog {
        oldest: offset(input)?,
        head: LogHead { last: offset(input)?, len: input.u32()? },
    })
}

pub(super) fn put_handover(out: &mut Vec<u8>, Handover { oldest, head, kind, next }: Handover) {
    put_cancelled(out, CancelledLog { oldest, head });
    out.push(kind as u8);
    put_optional(out, next.map(|next| [next.0]), put_numbers);
}

pub(super) fn handover(input: &mut ByteReader<'_>) -> Option<Handover> {
    let CancelledLog { oldest, head } = cancelled(input)?;
    let kind = *HandoverKind::ALL.get(usize::from(input.u8()?))?;
    Some(Handover { oldest, head, kind, next: optional(input, offset)? })
}

pub(super) fn put_first_log(out: &mut Vec<u8>, first: &FirstLog) {
    put_log(out, &first.log);
    put_optional(out, first.predecessor, |out, Predecessor { subscription, task }| {
        put_counts(out, [subscription.0]);
        put_numbers(out, [task.0]);
    });
    put_counts(out, [first.deferrals.len() as u32]);
    for (id, deferral) in &first.deferrals {
        put_numbers(out, [id.producer, id.first_sequence]);
        put_deferral(out, deferral);
    }
}

pub(super) fn first_log(input: &mut ByteReader<'_>) -> Option<FirstLog> {
    let log = task_log(input)?;
    let predecessor = optional(input, |input| {
        Some(Predecessor { subscription: SubscriptionId(input.u32()?), task: offset(input)? })
    })?;
    let mut deferrals = Vec::new();
    for _ in 0..input.u32()? {
        deferrals.push((spawn_id(input)?, deferral(input)?));
    }
    Some(FirstLog { log, deferrals, predecessor })
}

#[cfg(test)]
mod tests {
    use super::super::{decode, encode};
    use super::*;
    use danube_core::Offset;
    use danube_core::delivery::Progress;
    use danube_core::delivery::records::{EndReason, TaskStep};
    use danube_core::delivery::task_log::{DeferralId, SpawnId};

    #[test]
    fn logs_and_spawns_match_the_golden_file_and_are_no_larger_than_they_count() {
        let link = |record| Link { record: Offset(record), first: 2, bytes_before: 3 };
        let skips = [Some(link(5)), Some(link(6))];
        let chain = Chain { oldest: Offset(1), last: link(4), skips, records: 7, len: 8, bytes: 9 };
        let log = TaskLog {
            steps: Some(chain),
            output: Some(Chain { oldest: Offset(10), ..chain }),
            counts: StepCounts {
                recorded: 11,
                signals: 12,
                signal_bytes: 13,
                last_signal: 14,
                unconfirmed: 15,
                children: 16,
                outcomes: 17,
            },
            emitted: Emitted { attempt: 18, epoch: 19, records: 20 },
            retry_base: 21,
            wait: Some(LogWait { outcomes: 22 }),
            is_rewritten: true,
            ..TaskLog::default()
        };
        let id = SpawnId { producer: 1, first_sequence: 2 };
        let task = Offset(3);
        let spawn = PendingSpawn {
            task,
            record: Offset(4),
            index: 5,
            position: 6,
            is_detached: true,
            parent_end: None,
        };
        let deferral_id = DeferralId { task, entry: id };
        let terms = DeferralTerms { on: EndSet(7), count: 8, digest: KeyHash([9; 16]) };
        let ended = |end| PendingSpawn { parent_end: Some(end), ..spawn };
        let handover = Handover {
            oldest: Offset(1),
            head: chain.head(),
            kind: HandoverKind::Continued,
            next: Some(Offset(9)),
        };
        let first = FirstLog {
            log: TaskLog { tracks_signals: true, has_successor: true, ..log },
            deferrals: vec![(id, Deferral { terms, spawn })],
            predecessor: Some(Predecessor { subscription: SubscriptionId(1), task: Offset(2) }),
        };
        let steps = [
            TaskStep::Logged(task, Box::new(log)),
            TaskStep::Logged(task, Box::default()),
            TaskStep::Spawning(id, Some(spawn)),
            TaskStep::Spawning(id, None),
            TaskStep::Cancelling(
                task,
                Some(CancelledLog { oldest: Offset(1), head: chain.head() }),
            ),
            TaskStep::Cancelling(task, None),
            TaskStep::deferring(deferral_id, Some(Deferral { terms, spawn })),
            TaskStep::deferring(
                deferral_id,
                Some(Deferral { terms, spawn: ended(ParentEnd::Done) }),
            ),
            TaskStep::deferring(deferral_id, None),
            TaskStep::Spawning(id, Some(ended(ParentEnd::Unacked(EndReason::Dropped)))),
            TaskStep::Logged(task, Box::new(TaskLog { keeps_output: true, ..TaskLog::default() })),
            TaskStep::HandingOver(task, Some(handover)),
            TaskStep::HandingOver(task, None),
            TaskStep::Beginning(task, Some(Box::new(first))),
            TaskStep::Beginning(task, None),
        ];
        let mut golden = String::new();
        for step in steps {
            let mut bytes = Vec::new();
            encode(&step, &mut bytes);
            let mut progress = Progress::default();
            progress.apply(&step.clone().into());
            let counted = progress.tasks().limited_bytes();
            let forgets = matches!(
                step,
                TaskStep::Spawning(_, None)
                    | TaskStep::Cancelling(_, None)
                    | TaskStep::Deferring(_, None)
                    | TaskStep::HandingOver(_, None)
                    | TaskStep::Beginning(_, None)
            );
            // The subscription's id comes before each step.
            assert!(4 + bytes.len() <= counted || forgets);
            let decode_first = |len: usize| decode(bytes[0], &mut ByteReader(&bytes[1..len]));
            assert_eq!(decode_first(bytes.len()), Some(step));
            assert!((1..bytes.len()).all(|len| decode_first(len).is_none()));
            golden.extend(bytes.iter().map(|byte| format!("{byte:02x}")));
            golden.push('\n');
        }
        expect_test::expect_file!["../../../../../docs/formats/golden/task-log-state.hex"]
            .assert_eq(&golden);
    }
}
