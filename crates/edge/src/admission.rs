//! Admission control: decides which topics are forwarded, and whether they accept more messages.

use crate::activity::ChangedTopics;
use crate::options::{EdgeOptions, WhenFull};
use danube_broker_topics::topic::PublishLimit;
use danube_catalog::{is_audit_topic, is_companion_topic};
use danube_core::{Fault, NamespaceName, TopicName};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use tokio::sync::Notify;

pub(crate) struct Admission {
    namespace: NamespaceName,
    bytes_max: u64,
    when_full: WhenFull,
    /// The size in bytes of the unforwarded backlog at the last measurement, plus the bytes of the
    /// publishes accepted since.
    bytes: AtomicU64,
    /// Whether the producer names (epochs) chosen at startup for forwarding new messages have been
    /// saved to disk. Publishes to forwarded topics are refused until then.
    is_open: AtomicBool,
    /// Notified when the estimated backlog reaches half of its size limit. That triggers an early
    /// measurement, so that messages which have already been forwarded do not cause a publish to be
    /// refused.
    pub(crate) half_full: Notify,
    changed: Arc<ChangedTopics>,
}

impl Admission {
    pub(crate) fn new(options: &EdgeOptions, changed: Arc<ChangedTopics>) -> Admission {
        Admission {
            namespace: options.name.clone(),
            bytes_max: options.max_bytes,
            when_full: options.when_full,
            bytes: AtomicU64::new(0),
            is_open: AtomicBool::new(false),
            half_full: Notify::new(),
            changed,
        }
    }

    /// Returns whether a reliable topic of this name is forwarded.
    pub(crate) fn forwards(&self, topic: &TopicName) -> bool {
        topic.parts().next() == Some(self.namespace.as_str())
            && !(topic.is_dead_letter() || is_companion_topic(topic) || is_audit_topic(topic))
    }

    pub(crate) fn open(&self) {
        self.is_open.store(true, Relaxed);
    }

    pub(crate) fn set_backlog(&self, bytes: u64) {
        self.bytes.store(bytes, Relaxed);
    }

    pub(crate) fn check(&self) -> Result<(), Fault> {
        if !self.is_open.load(Relaxed) {
            return Err(Fault::retry("the edge cannot write to its log; check its disk"));
        }
        if self.when_full == WhenFull::Refuse && self.bytes.load(Relaxed) >= self.bytes_max {
            return Err(Fault::exhausted(format!(
                "the edge's backlog has reached edge.max_bytes ({} bytes); try again when it has \
                 forwarded messages",
                self.bytes_max
            )));
        }
        Ok(())
    }
}

impl PublishLimit for Admission {
    fn is_forwarded(&self, topic: &TopicName) -> bool {
        self.forwards(topic)
    }

    fn admit(&self, topic: &TopicName, bytes: u64) -> Result<(), Fault> {
        if self.forwards(topic) {
            self.check()?;
            self.changed.report(topic);
            let before = self.bytes.fetch_add(bytes, Relaxed);
            if (before..before + bytes).contains(&(self.bytes_max / 2)) {
                self.half_full.notify_one();
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_forwarded_topics_are_refused_before_the_start_and_when_full() {
        let options = EdgeOptions::new(NamespaceName::parse("e").unwrap(), String::new());
        let admission = Admission::new(&EdgeOptions { max_bytes: 100, ..options }, Arc::default());
        let admits = |topic: &str| admission.admit(&TopicName::parse(topic).unwrap(), 60).is_ok();
        assert_eq!(["/e/a", "/e/a-dlq", "/e2/a"].map(admits), [false, true, true]);
        admission.open();
        assert_eq!(["/e/a", "/e/b/c", "/e/a", "/e/a-dlq"].map(admits), [true, true, false, true]);
        admission.set_backlog(99);
        assert!(admits("/e/a"));
        let changed: Vec<_> = admission.changed.take().iter().map(ToString::to_string).collect();
        assert_eq!(changed, ["/e/a", "/e/b/c"]);
    }
}
