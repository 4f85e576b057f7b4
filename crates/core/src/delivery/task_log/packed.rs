//! The form in which a [`TaskLog`] is kept in memory: about 30 bytes instead of over 200.
//!
//! Each number is a varint, with seven bits per byte. The packed form is never persisted.

use super::{Chain, Emitted, Link, LogWait, StepCounts, TaskLog};
use crate::ids::Offset;
use std::fmt;

/// The bit that says that a number continues in the next byte.
const CONTINUES: u8 = 0x80;

#[derive(Clone, PartialEq, Eq)]
pub(super) struct PackedLog(Box<[u8]>);

impl PackedLog {
    pub fn new(log: &TaskLog) -> PackedLog {
        // The patterns are exhaustive, so that no new field can be left out.
        let TaskLog {
            steps,
            output,
            counts,
            emitted: Emitted { attempt, epoch, records },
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
        let mut writer = Writer(Vec::with_capacity(128));
        writer.flags([steps.is_some(), output.is_some(), wait.is_some()]);
        writer.flags([is_rewritten, keeps_output, tracks_signals, has_successor]);
        for chain in steps.into_iter().chain(output) {
            writer.chain(chain);
        }
        writer.counts([recorded, signals, signal_bytes, last_signal]);
        writer.counts([unconfirmed, children, outcomes]);
        writer.counts([attempt, epoch, records, retry_base]);
        writer.counts(wait.map(|LogWait { outcomes }| outcomes));
        // The reader takes missing bytes for zeros.
        let len = writer.0.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        PackedLog(writer.0[..len].into())
    }

    pub fn unpack(&self) -> TaskLog {
        let mut reader = Reader(self.0.iter());
        let [has_steps, has_output, has_wait] = reader.flags();
        let [is_rewritten, keeps_output, tracks_signals, has_successor] = reader.flags();
        TaskLog {
            steps: has_steps.then(|| reader.chain()),
            output: has_output.then(|| reader.chain()),
            counts: StepCounts {
                recorded: reader.count(),
                signals: reader.count(),
                signal_bytes: reader.count(),
                last_signal: reader.count(),
                unconfirmed: reader.count(),
                children: reader.count(),
                outcomes: reader.count(),
            },
            emitted: Emitted {
                attempt: reader.count(),
                epoch: reader.count(),
                records: reader.count(),
            },
            retry_base: reader.count(),
            wait: has_wait.then(|| LogWait { outcomes: reader.count() }),
            is_rewritten,
            keeps_output,
            tracks_signals,
            has_successor,
        }
    }
}

impl fmt::Debug for PackedLog {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.unpack().fmt(formatter)
    }
}

struct Writer(Vec<u8>);

impl Writer {
    fn number(&mut self, mut number: u64) {
        while number >= u64::from(CONTINUES) {
            self.0.push(number as u8 | CONTINUES);
            number >>= 7;
        }
        self.0.push(number as u8);
    }

    fn counts(&mut self, counts: impl IntoIterator<Item = u32>) {
        for count in counts {
            self.number(count.into());
        }
    }

    fn flags<const N: usize>(&mut self, flags: [bool; N]) {
        self.number(flags.into_iter().rfold(0, |bits, flag| bits << 1 | u64::from(flag)));
    }

    fn chain(&mut self, Chain { oldest, last, skips, records, len, bytes }: Chain) {
        self.number(oldest.0);
        self.flags(skips.map(|skip| skip.is_some()));
        for link in [last].into_iter().chain(skips.into_iter().flatten()) {
            let Link { record, first, bytes_before } = link;
            self.number(record.0.wrapping_sub(oldest.0));
            self.counts([first, bytes_before]);
        }
        self.counts([records, len, bytes]);
    }
}

struct Reader<'a>(std::slice::Iter<'a, u8>);

impl Reader<'_> {
    fn number(&mut self) -> u64 {
        let mut number = 0;
        for (index, byte) in self.0.by_ref().enumerate() {
            number |= u64::from(byte & !CONTINUES) << (7 * index);
            if byte & CONTINUES == 0 {
                break;
            }
        }
        number
    }

    fn count(&mut self) -> u32 {
        self.number() as u32
    }

    fn flags<const N: usize>(&mut self) -> [bool; N] {
        let bits = self.number();
        std::array::from_fn(|index| bits >> index & 1 == 1)
    }

    fn link(&mut self, oldest: Offset) -> Link {
        let record = Offset(oldest.0.wrapping_add(self.number()));
        Link { record, first: self.count(), bytes_before: self.count() }
    }

    fn chain(&mut self) -> Chain {
        let oldest = Offset(self.number());
        let has_skips = self.flags();
        Chain {
            oldest,
            last: self.link(oldest),
            skips: has_skips.map(|has_skip| has_skip.then(|| self.link(oldest))),
            records: self.count(),
            len: self.count(),
            bytes: self.count(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::array::uniform;
    use proptest::option;
    use proptest::prelude::*;

    fn counts<const N: usize>() -> impl Strategy<Value = [u32; N]> {
        uniform(prop_oneof![Just(0), 126_u32..130, any::<u32>()])
    }

    prop_compose! {
        fn link()(record in any::<u64>(), [first, bytes_before] in counts()) -> Link {
            Link { record: Offset(record), first, bytes_before }
        }
    }

    prop_compose! {
        fn chain()(
            oldest in any::<u64>(),
            last in link(),
            skips in uniform::<_, 2>(option::of(link())),
            [records, len, bytes] in counts(),
        ) -> Chain {
            Chain { oldest: Offset(oldest), last, skips, records, len, bytes }
        }
    }

    proptest! {
        #[test]
        fn any_log_is_unpacked_unchanged(
            steps in option::of(chain()),
            output in option::of(chain()),
            [recorded, signals, signal_bytes, last_signal] in counts(),
            [unconfirmed, children, outcomes] in counts(),
            [attempt, epoch, records, retry_base] in counts(),
            wait in option::of(counts::<1>()),
            [is_rewritten, keeps_output, tracks_signals, has_successor] in any::<[bool; 4]>(),
        ) {
            let log = TaskLog {
                steps,
                output,
                counts: StepCounts {
                    recorded, signals, signal_bytes, last_signal, unconfirmed, children, outcomes,
                },
                emitted: Emitted { attempt, epoch, records },
                retry_base,
                wait: wait.map(|[outcomes]| LogWait { outcomes }),
                is_rewritten,
                keeps_output,
                tracks_signals,
                has_successor,
            };
            prop_assert_eq!(PackedLog::new(&log).unpack(), log);
        }
    }
}
