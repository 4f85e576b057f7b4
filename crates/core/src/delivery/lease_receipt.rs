//! The text by which a client without a stream names one delivery.

use super::AttemptId;
use crate::fault::Fault;
use crate::ids::{ConsumerId, Offset, SubscriptionId, TopicId};
use std::fmt;
use std::str::FromStr;

/// Names a delivery. It is no secret: the client that presents it is authorized again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseReceipt {
    pub topic: TopicId,
    pub subscription: SubscriptionId,
    /// An attached consumer, or [`ConsumerId::PULL`].
    pub consumer: ConsumerId,
    pub offset: Offset,
    pub attempt: u32,
    pub epoch: u32,
}

impl LeaseReceipt {
    pub fn attempt_id(self) -> AttemptId {
        AttemptId { number: self.attempt, consumer: self.consumer, epoch: self.epoch }
    }

    fn parse(text: &str) -> Option<LeaseReceipt> {
        let (holder, rest) = text.split_once('-')?;
        let consumer = match holder {
            "r1" => ConsumerId::PULL,
            _ => ConsumerId(holder.strip_prefix('c')?.parse().ok()?),
        };
        let (rest, epoch) = rest.rsplit_once('-')?;
        let mut parts = rest.splitn(4, '-');
        Some(LeaseReceipt {
            topic: TopicId(parts.next()?.parse().ok()?),
            subscription: SubscriptionId(parts.next()?.parse().ok()?),
            consumer,
            offset: Offset(parts.next()?.parse().ok()?),
            attempt: parts.next()?.parse().ok()?,
            // The fixed width tells a truncated receipt from a stale one.
            epoch: u32::from_str_radix(epoch, 16).ok().filter(|_| epoch.len() == 8)?,
        })
    }
}

impl fmt::Display for LeaseReceipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LeaseReceipt { topic, subscription, consumer, offset, attempt, epoch } = self;
        if *consumer == ConsumerId::PULL {
            f.write_str("r1")?
        } else {
            write!(f, "c{}", consumer.0)?
        }
        write!(f, "-{}-{}-{}-{attempt}-{epoch:08x}", topic.0, subscription.0, offset.0)
    }
}

impl FromStr for LeaseReceipt {
    type Err = Fault;

    fn from_str(text: &str) -> Result<LeaseReceipt, Fault> {
        LeaseReceipt::parse(text.trim()).ok_or_else(|| {
            let shown = text[..text.floor_char_boundary(80)].escape_debug();
            Fault::invalid(format!(
                "`{shown}` is not a receipt; use the one that came with the message"
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_receipt_parses_whole_and_not_truncated(
            ids: [u32; 4],
            offset: u64,
            consumer: Option<u64>,
        ) {
            let [topic, subscription, attempt, epoch] = ids;
            let topic = TopicId(topic);
            let subscription = SubscriptionId(subscription);
            let consumer = consumer.map_or(ConsumerId::PULL, ConsumerId);
            let offset = Offset(offset);
            let receipt = LeaseReceipt { topic, subscription, consumer, offset, attempt, epoch };
            let text = receipt.to_string();
            prop_assert_eq!(text.parse(), Ok(receipt));
            for len in 0..text.len() {
                prop_assert!(text[..len].parse::<LeaseReceipt>().is_err());
            }
        }

        #[test]
        fn other_text_is_invalid(text in "(r1-)?[^-]{0,200}") {
            prop_assert!(text.parse::<LeaseReceipt>().is_err());
        }
    }
}
