//! Remembers the messages that can never be stored, and for which a connection has been closed.
//!
//! Closing the connection is the only refusal that every MQTT client notices. But most clients then
//! resend the message ahead of all later ones, so the repeat must be answered and dropped.

use crate::packet::Version;
use danube_broker_access::shares::Holder;
use parking_lot::Mutex;
use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};

/// The number of recent refusals that are certain to be remembered.
const GENERATION_LEN: usize = 16_384;

/// The key by which a refused message is recognized when it is resent. It omits the client id and
/// the DUP flag, because many devices change the id on each connection and never set the flag.
#[derive(Hash)]
pub(crate) struct RefusalKey<'a> {
    pub(crate) holder: &'a Holder,
    pub(crate) version: Version,
    pub(crate) mqtt_topic: &'a str,
    pub(crate) kind: RefusalKind,
}

/// Why a message can never be stored. There is no variant for a missing permission or a lack of
/// capacity, which must never cause a message to be dropped.
#[derive(Hash)]
pub(crate) enum RefusalKind {
    PacketLen,
    UserProperties,
    Malformed,
    TopicAlias,
    /// The `max_message_size` of the destination topic.
    MessageLen,
}

#[derive(Default)]
pub(crate) struct Refusals {
    hasher: RandomState,
    hashes: Mutex<Generations>,
}

#[derive(Default)]
struct Generations {
    current: HashSet<u64>,
    previous: HashSet<u64>,
}

impl Refusals {
    /// Records a refusal, and returns whether an earlier one had the same key.
    pub(crate) fn record(&self, key: &RefusalKey<'_>) -> bool {
        let hash = self.hasher.hash_one(key);
        let mut hashes = self.hashes.lock();
        let is_repeat = !hashes.current.insert(hash) || hashes.previous.contains(&hash);
        if hashes.current.len() == GENERATION_LEN {
            hashes.previous = std::mem::take(&mut hashes.current);
        }
        is_repeat
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_refusals_are_remembered() {
        let refusals = Refusals::default();
        let record = |mqtt_topic: &str| {
            refusals.record(&RefusalKey {
                holder: &Holder::Operator,
                version: Version::V3,
                mqtt_topic,
                kind: RefusalKind::PacketLen,
            })
        };
        assert_eq!([record("repeated"), record("once"), record("repeated")], [false, false, true]);
        for number in 0..2 * GENERATION_LEN {
            assert!(!record(&number.to_string()));
            assert!(record("repeated"));
        }
        assert!(!record("once"));
    }
}
