//! What the clients of one topic were told, and the judge of it.
//!
//! Each message is a number, and is given to the client library once.

use std::collections::{BTreeMap, BTreeSet};

/// A message as a consumer got it.
#[derive(Debug, Clone, Copy)]
pub struct Delivered {
    pub offset: u64,
    pub number: u64,
    /// It was published again by a broker that came back.
    pub is_recovered: bool,
}

/// See the module documentation.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// Whether a failover may leave its last second behind, until the disk is back.
    pub may_lag: bool,
    /// The offset of each number whose publish was acknowledged.
    pub published: BTreeMap<u64, u64>,
    /// What the workers got, in order, and whether its ack was answered.
    pub worked: Vec<(Delivered, bool)>,
    /// The whole log, as it was read in the end.
    pub log: Vec<Delivered>,
}

impl History {
    /// The first promise that was broken.
    pub fn judge(&self) -> Result<(), String> {
        let seen = self.worked.iter().map(|(it, _)| it).chain(&self.log);
        let told = self.published.iter().map(|(number, offset)| (*offset, *number));
        let mut meanings = BTreeMap::new();
        for (offset, number) in told.chain(seen.map(|it| (it.offset, it.number))) {
            if *meanings.entry(offset).or_insert(number) != number {
                return Err(format!("offset {offset} was given twice"));
            }
        }
        let kept: BTreeSet<u64> = self.log.iter().map(|it| it.number).collect();
        let worked: BTreeSet<u64> = self.worked.iter().map(|(it, _)| it.number).collect();
        if let Some(lost) = self.published.keys().find(|number| !kept.contains(number)) {
            return Err(format!("{lost} was acknowledged, and is lost"));
        }
        if let Some(skipped) = kept.difference(&worked).next() {
            return Err(format!("{skipped} never came to a worker"));
        }
        let first: Vec<_> =
            self.log.iter().filter(|it| !(self.may_lag && it.is_recovered)).collect();
        if let Some(pair) = first.windows(2).find(|pair| pair[0].number >= pair[1].number) {
            return Err(format!("out of order, or twice: {pair:?}"));
        }
        let mut finished = BTreeSet::new();
        for (message, is_acked) in self.worked.iter().filter(|_| !self.may_lag) {
            if finished.contains(&message.offset) {
                return Err(format!("{message:?} came again after its ack"));
            }
            finished.extend(is_acked.then_some(message.offset));
        }
        Ok(())
    }
}

#[test]
fn the_judge_finds_each_broken_promise() {
    let at = |offset, number| Delivered { offset, number, is_recovered: false };
    let good = History {
        may_lag: false,
        published: [(0, 0), (1, 9)].into(),
        worked: vec![(at(0, 0), false), (at(0, 0), true), (at(9, 1), true)],
        log: vec![at(0, 0), at(9, 1)],
    };
    assert_eq!(good.judge(), Ok(()));
    let finds = |says: &str, spoil: &dyn Fn(&mut History)| {
        let mut history = good.clone();
        spoil(&mut history);
        assert!(history.judge().is_err_and(|why| why.contains(says)), "{says}");
    };
    finds("given twice", &|it| it.worked.push((at(9, 2), false)));
    finds("is lost", &|it| it.log.truncate(1));
    finds("never came", &|it| it.worked.truncate(2));
    finds("or twice", &|it| it.log.push(at(10, 1)));
    finds("after its ack", &|it| it.worked.push((at(0, 0), false)));
}
