//! Records what the clients of one topic observed, and checks it against the delivery guarantees.
//!
//! Each message carries a unique number and is passed to the client library exactly once.

use std::collections::{BTreeMap, BTreeSet};

/// A message as a consumer received it.
#[derive(Debug, Clone, Copy)]
pub struct Delivered {
    pub offset: u64,
    pub number: u64,
    /// Whether a broker republished the message from its disk after returning from a failure.
    pub is_recovered: bool,
}

/// The publishes, deliveries and acks of one topic during a test run.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// Whether a failover may lose the last second of writes until the old owner's disk returns.
    pub may_lag: bool,
    /// Maps the number of each acknowledged publish to its offset.
    pub published: BTreeMap<u64, u64>,
    /// Deliveries to the workers, in order, each with whether the broker confirmed its ack.
    pub deliveries: Vec<(Delivered, bool)>,
    /// The topic's complete log, read at the end of the run.
    pub log: Vec<Delivered>,
}

impl History {
    /// Checks that no offset names two messages. This holds at any time during a run.
    pub fn check_offsets(&self) -> Result<(), String> {
        let seen = self.deliveries.iter().map(|(delivery, _)| delivery).chain(&self.log);
        let acknowledged = self.published.iter().map(|(number, offset)| (*offset, *number));
        let mut number_by_offset = BTreeMap::new();
        for (offset, number) in
            acknowledged.chain(seen.map(|delivery| (delivery.offset, delivery.number)))
        {
            if *number_by_offset.entry(offset).or_insert(number) != number {
                return Err(format!("offset {offset} was assigned twice: {}", self.around(offset)));
            }
        }
        Ok(())
    }

    /// Returns an error that describes the first violated guarantee, if there is one.
    pub fn check(&self) -> Result<(), String> {
        self.check_offsets()?;
        let kept: BTreeSet<u64> = self.log.iter().map(|delivery| delivery.number).collect();
        let deliveries: BTreeSet<u64> =
            self.deliveries.iter().map(|(delivery, _)| delivery.number).collect();
        if let Some(lost) = self.published.keys().find(|number| !kept.contains(number)) {
            return Err(format!("message {lost} was acknowledged but is lost"));
        }
        if let Some(skipped) = kept.difference(&deliveries).next() {
            return Err(format!("message {skipped} was never delivered to a worker"));
        }
        let first: Vec<_> =
            self.log.iter().filter(|delivery| !(self.may_lag && delivery.is_recovered)).collect();
        if let Some(pair) = first.windows(2).find(|pair| pair[0].number >= pair[1].number) {
            return Err(format!("out of order or duplicated: {pair:?}"));
        }
        let mut finished = BTreeSet::new();
        for (message, is_acked) in self.deliveries.iter().filter(|_| !self.may_lag) {
            if finished.contains(&message.offset) {
                return Err(format!("{message:?} was redelivered after its ack"));
            }
            finished.extend(is_acked.then_some(message.offset));
        }
        Ok(())
    }

    /// Describes what each client has seen of the messages near `offset`.
    fn around(&self, offset: u64) -> String {
        let near = |seen: u64| seen.abs_diff(offset) <= 2;
        let published: Vec<_> = self.published.iter().filter(|(_, at)| near(**at)).collect();
        let deliveries: Vec<_> = self.deliveries.iter().filter(|(at, _)| near(at.offset)).collect();
        let log: Vec<_> = self.log.iter().filter(|at| near(at.offset)).collect();
        format!("published {published:?}, delivered {deliveries:?}, in the log {log:?}")
    }
}

#[test]
fn check_detects_each_violated_guarantee() {
    let at = |offset, number| Delivered { offset, number, is_recovered: false };
    let good = History {
        may_lag: false,
        published: [(0, 0), (1, 9)].into(),
        deliveries: vec![(at(0, 0), false), (at(0, 0), true), (at(9, 1), true)],
        log: vec![at(0, 0), at(9, 1)],
    };
    assert_eq!(good.check(), Ok(()));
    let assert_detects = |expected: &str, corrupt: &dyn Fn(&mut History)| {
        let mut history = good.clone();
        corrupt(&mut history);
        assert!(history.check().is_err_and(|error| error.contains(expected)), "{expected}");
    };
    assert_detects("assigned twice", &|history| history.deliveries.push((at(9, 2), false)));
    assert_detects("is lost", &|history| history.log.truncate(1));
    assert_detects("never delivered", &|history| history.deliveries.truncate(2));
    assert_detects("or duplicated", &|history| history.log.push(at(10, 1)));
    assert_detects("after its ack", &|history| history.deliveries.push((at(0, 0), false)));
}
