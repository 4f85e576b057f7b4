//! What somebody set for one topic, beside its intent.
//!
//! Law: what is not set here is left to the intent, the namespace and the broker, in that order.

use crate::limits::{Authority, LIMITS, Limit, Limits, ScopedLimit, ScopedLimits};
use crate::schedule::{SCHEDULES_MAX, Schedule};
use crate::security::Creator;
use danube_core::fault::Fault;
use danube_core::intent::{Persistence, WalSyncMode};
use danube_core::name::TopicName;
use danube_core::task::{QUEUE_SETTINGS, QueuePolicy};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Labels of one topic.
pub const LABELS_MAX: usize = 64;
/// Longest label, key or value, in bytes.
pub const TOPIC_LABEL_LEN_MAX: usize = 255;

/// The document at `/topics/{ns}/{topic}/policy`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicOverrides {
    /// What an acknowledged publish survives.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wal_sync_mode: Option<WalSyncMode>,
    /// Whether that is this broker's disk, or a shared store as well. Level 9.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub persistence: Option<Persistence>,
    /// Age from which on messages may go, in milliseconds; 0 is for ever.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention_time_ms: Option<u64>,
    /// Size above which the oldest messages may go, in bytes; 0 is no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention_bytes: Option<u64>,
    /// Where its dead letters go, instead of where the intent sends them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letter_topic: Option<TopicName>,
    /// Its limits.
    #[serde(default, skip_serializing_if = "Limits::is_empty")]
    pub limits: Limits,
    /// Which of them administrators of its namespace or of itself have set. Level 16.
    #[serde(default, skip_serializing_if = "ScopedLimits::is_empty")]
    pub limits_by_scope: ScopedLimits,
    /// For people and programs; the broker does not read them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// How its tasks are handed out: some of [`QUEUE_SETTINGS`], as they were written. Level 13.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub queue: BTreeMap<String, String>,
    /// What the broker publishes to it, by name. Level 13.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub schedules: BTreeMap<String, Schedule>,
    /// Who set each schedule, where the broker authenticated the request. Level 16.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub schedule_creators: BTreeMap<String, Creator>,
}

impl TopicOverrides {
    /// Whether nothing is set.
    pub fn is_empty(&self) -> bool {
        *self == TopicOverrides::default()
    }

    /// Whether something is set that makes sense only where messages are stored.
    pub(crate) fn needs_log(&self) -> bool {
        self.wal_sync_mode.is_some()
            || self.persistence.is_some()
            || self.retention_time_ms.is_some()
            || self.retention_bytes.is_some()
            || self.has_tasks()
    }

    /// Whether something is set for tasks.
    pub(crate) fn has_tasks(&self) -> bool {
        !self.queue.is_empty() || !self.schedules.is_empty()
    }

    pub(crate) fn scoped_limit(&self, limit: Limit) -> ScopedLimit {
        self.limits_by_scope.get(&self.limits, limit)
    }

    pub(crate) fn update_limit(
        &mut self,
        limit: Limit,
        change: impl FnOnce(ScopedLimit) -> ScopedLimit,
    ) {
        self.limits_by_scope.update(&mut self.limits, limit, change);
    }

    /// Takes over everything that `set` sets, with its limits as set by `authority`.
    pub fn merge(&mut self, set: &TopicOverrides, authority: Authority) {
        self.wal_sync_mode = set.wal_sync_mode.or(self.wal_sync_mode);
        self.persistence = set.persistence.or(self.persistence);
        self.retention_time_ms = set.retention_time_ms.or(self.retention_time_ms);
        self.retention_bytes = set.retention_bytes.or(self.retention_bytes);
        if set.dead_letter_topic.is_some() {
            self.dead_letter_topic.clone_from(&set.dead_letter_topic);
        }
        for (limit, value) in set.limits.iter() {
            self.update_limit(limit, |scoped| scoped.with(authority, Some(value)));
        }
        self.labels.extend(set.labels.clone());
        self.queue.extend(set.queue.clone());
        self.schedules.extend(set.schedules.clone());
        self.schedule_creators.retain(|name, _| !set.schedules.contains_key(name));
        self.schedule_creators.extend(set.schedule_creators.clone());
    }

    /// Leaves a setting to the layers below: `wal_sync_mode`, `persistence`, `retention_time_ms`,
    /// `retention_bytes`, `dead_letter_topic`, a limit, `labels.<key>`, `queue.<setting>` or `schedules.<name>`.
    /// Of a limit, what an authority wider than `authority` has set remains.
    ///
    /// # Errors
    /// [`Invalid`](crate::FaultKind::Invalid), listing the names.
    pub fn clear(&mut self, name: &str, authority: Authority) -> Result<(), Fault> {
        match name.split_once('.') {
            Some(("labels", label)) => drop(self.labels.remove(label)),
            Some(("schedules", schedule)) => {
                self.schedules.remove(schedule);
                self.schedule_creators.remove(schedule);
            }
            Some(("queue", setting)) if QUEUE_SETTINGS.iter().any(|known| known.0 == setting) => {
                drop(self.queue.remove(setting))
            }
            _ => return self.clear_single(name, authority),
        }
        Ok(())
    }

    fn clear_single(&mut self, name: &str, authority: Authority) -> Result<(), Fault> {
        match name.to_ascii_lowercase().replace('-', "_").as_str() {
            "wal_sync_mode" => self.wal_sync_mode = None,
            "persistence" => self.persistence = None,
            "retention_time_ms" => self.retention_time_ms = None,
            "retention_bytes" => self.retention_bytes = None,
            "dead_letter_topic" => self.dead_letter_topic = None,
            other => match Limit::parse(other) {
                Ok(limit) => self.update_limit(limit, |scoped| scoped.above(authority)),
                Err(_) => {
                    return Err(Fault::invalid(format!(
                        "unknown setting `{}`; known are wal_sync_mode, persistence, \
                         retention_time_ms, retention_bytes, dead_letter_topic, labels.<key>, \
                         queue.<setting>, schedules.<name>, {}",
                        name.escape_debug(),
                        LIMITS.map(Limit::as_str).join(", ")
                    )));
                }
            },
        }
        Ok(())
    }

    /// Checks that they can work.
    ///
    /// # Errors
    /// [`Invalid`](crate::FaultKind::Invalid), naming the setting.
    pub fn check(&self) -> Result<(), Fault> {
        self.limits.check()?;
        QueuePolicy::parse(&self.queue)?;
        if self.schedules.len() > SCHEDULES_MAX {
            return Err(Fault::invalid(format!(
                "a topic can have {SCHEDULES_MAX} schedules; remove one"
            )));
        }
        self.schedules.iter().try_for_each(|(name, schedule)| schedule.check(name))?;
        if self.labels.len() > LABELS_MAX {
            return Err(Fault::invalid(format!(
                "{} labels; a topic can have {LABELS_MAX}",
                self.labels.len()
            )));
        }
        let long = self.labels.iter().flat_map(|(key, value)| [key, value]);
        match long.map(String::len).find(|len| *len > TOPIC_LABEL_LEN_MAX) {
            Some(len) => Err(Fault::invalid(format!(
                "a label has {len} bytes; at most {TOPIC_LABEL_LEN_MAX} are allowed"
            ))),
            None => Ok(()),
        }
    }
}
