//! Overrides a topic's durability, retention, limits and labels.

use super::create_topic::ensure_dead_letter_topic;
use super::{Outcome, Stamp, TopicRef};
use crate::{Catalog, TopicOverrides};
use danube_core::fault::Fault;
use danube_core::intent::Delivery;
use danube_core::name::TopicName;
use danube_core::task::DEDUP_SCOPE;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &[
    "set",
    "set on partitions",
    "cleared",
    "unknown topic: not_found",
    "unknown setting: invalid",
    "settings: invalid",
    "not reliable: precondition",
    "set, creating the dead-letter topic",
    "its own dead letters: invalid",
    "no remote storage: precondition",
    "order of one partition: invalid",
    "order set and cleared: invalid",
];

/// Sets or clears setting overrides on a topic or all its partitions. Cleared settings fall back to
/// the intent, namespace or broker default; others are unchanged.
///
/// ```
/// # use danube_core::{FaultKind, TopicName, WallMs};
/// # use danube_catalog::{{Catalog, TopicOverrides}, change::*};
/// let configure = ConfigureTopic {
///     topic: TopicName::parse("/default/jobs")?,
///     set: TopicOverrides { retention_time_ms: Some(60_000), ..TopicOverrides::default() },
///     clear: vec!["max_publish_rate".into()],
/// };
/// let command = Command::new(configure.into(), WallMs(5));
/// let fault = Catalog::default().apply(&command).expect_err("no such topic");
/// assert_eq!(fault.kind, FaultKind::NotFound);
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConfigureTopic {
    /// Name of a plain topic, of one partition, or of a partitioned topic (all its partitions).
    pub topic: TopicName,
    /// Overrides to set.
    pub set: TopicOverrides,
    /// Names of the overrides to clear.
    pub clear: Vec<String>,
}

impl ConfigureTopic {
    /// Returns whether this change sets or clears a queue or schedule setting.
    pub(super) fn affects_tasks(&self) -> bool {
        self.set.has_tasks()
            || self
                .clear
                .iter()
                .any(|name| name.starts_with("queue.") || name.starts_with("schedules."))
    }

    /// Returns whether this change sets or clears the queue setting `setting`.
    pub(super) fn affects_queue_setting(&self, setting: &str) -> bool {
        self.set.queue.contains_key(setting)
            || self.clear.iter().any(|name| name.strip_prefix("queue.") == Some(setting))
    }

    /// Returns whether this change clears the setting `ordered`.
    pub(super) fn clears_order(&self) -> bool {
        self.clear.iter().any(|name| name.eq_ignore_ascii_case("ordered"))
    }

    /// Checks what this change does to the setting `ordered`.
    ///
    /// # Errors
    /// `Invalid` if it both sets and clears it, or does either on one partition.
    pub fn check_order(&self) -> Result<(), Fault> {
        let sets_order = self.set.ordered.is_some();
        if sets_order && self.clears_order() {
            return Err(Fault::invalid("either set `ordered`, or unset it"));
        }
        match self.topic.partition() {
            Some((base, _)) if sets_order || self.clears_order() => Err(Fault::invalid(format!(
                "the setting `ordered` covers all partitions; name the topic `{base}`"
            ))),
            _ => Ok(()),
        }
    }

    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        self.check_order()?;
        let partitions = catalog.partitions(&self.topic);
        if partitions.is_empty() {
            return Err(Fault::not_found(format!("topic `{}` does not exist", self.topic)));
        }
        if let Some(level) = self.set.persistence {
            catalog.check_persistence(level, Delivery::Reliable)?;
        }
        let mut topics = Vec::with_capacity(partitions.len());
        let mut checked: Option<TopicOverrides> = None;
        for name in partitions {
            let topic = catalog.topic_mut(&name).expect("the catalog listed it");
            if self.set.needs_log() && topic.delivery == Delivery::NonReliable {
                return Err(Fault::precondition(format!(
                    "topic `{name}` is NonReliable: it stores no messages, so wal_sync_mode, \
                     persistence, retention, ordered, queue settings and schedules do not apply"
                )));
            }
            let before = topic.overrides.bytes();
            topic.overrides.merge(&self.set, stamp.authority);
            for name in &self.clear {
                topic.overrides.clear(name, stamp.authority)?;
            }
            // Checking the same schedules for each partition would hold up all other changes.
            if checked.as_ref() != Some(&*topic.overrides) {
                topic.overrides.check()?;
                checked = Some((*topic.overrides).clone());
            }
            let id = topic.id;
            let after = topic.overrides.bytes();
            catalog.footprints.resize_overrides(&name, before, after);
            if !self.set.schedules.is_empty() || self.affects_queue_setting(DEDUP_SCOPE) {
                catalog.check_schedule_keys(&name)?;
            }
            topics.push(TopicRef { id, name });
        }
        let created_dlq = match &self.set.dead_letter_topic {
            Some(target) => ensure_dead_letter_topic(catalog, &self.topic, target, stamp)?,
            None => None,
        };
        Ok(Outcome::TopicConfigured { topics, created: created_dlq.into_iter().collect() })
    }
}
