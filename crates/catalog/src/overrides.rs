//! Settings made explicitly for one topic. Anything that is not set here comes from the topic's
//! intent, then its namespace, then the broker's defaults.

use crate::limits::{Authority, LIMITS, Limit, Limits, ScopedLimit, ScopedLimits};
use crate::schedule::{SCHEDULES_MAX, Schedule};
use crate::security::Creator;
use danube_core::fault::Fault;
use danube_core::intent::{Persistence, WalSyncMode};
use danube_core::lazy_box::SharedDefault;
use danube_core::name::TopicName;
use danube_core::task::{QUEUE_SETTINGS, QueuePolicy, RETIRED_QUEUE_SETTING};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// The format level from which a topic can have the queue setting `expire_after`, and a task an
/// expiry time.
pub const EXPIRY_LEVEL: u32 = 20;
/// Maximum number of labels on one topic.
pub const LABELS_MAX: usize = 64;
/// Maximum length of a label's key or value, in bytes.
pub const TOPIC_LABEL_LEN_MAX: usize = 255;

/// The settings that override a topic's defaults. Shown as the catalog document
/// `/topics/{ns}/{topic}/policy`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicOverrides {
    /// How far a write must be flushed locally before the publish is acknowledged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wal_sync_mode: Option<WalSyncMode>,
    /// Whether a publish is stored only on the broker's disk or also in remote storage. Needs
    /// format level 9.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub persistence: Option<Persistence>,
    /// Age after which messages may be deleted, in milliseconds; 0 keeps them forever.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention_time_ms: Option<u64>,
    /// Topic size above which the oldest messages may be deleted, in bytes; 0 is unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention_bytes: Option<u64>,
    /// The dead-letter topic to use instead of the intent's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letter_topic: Option<TopicName>,
    /// Whether all subscriptions of the topic are ordered. Needs format level 22.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ordered: Option<bool>,
    #[serde(default, skip_serializing_if = "Limits::is_empty")]
    pub limits: Limits,
    /// For each entry of `limits` that a namespace or topic administrator has set: the value set by
    /// each kind of administrator (cluster, namespace, topic). It is kept so that a value set with
    /// wider rights stays a ceiling for the others. Needs format level 16.
    #[serde(default, skip_serializing_if = "ScopedLimits::is_empty")]
    pub limits_by_scope: ScopedLimits,
    /// User-defined key-value labels, which the broker does not interpret.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Task queue settings, keyed by the names in [`QUEUE_SETTINGS`], as unparsed text. Needs
    /// format level 13.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub queue: BTreeMap<String, String>,
    /// Recurring messages that the broker publishes to the topic, by schedule name. Needs format
    /// level 13.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub schedules: BTreeMap<String, Schedule>,
    /// The creator of each schedule that was set by an authenticated request. Needs format level
    /// 16.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub schedule_creators: BTreeMap<String, Creator>,
}

impl SharedDefault for TopicOverrides {
    fn shared_default() -> &'static TopicOverrides {
        static EMPTY: LazyLock<TopicOverrides> = LazyLock::new(TopicOverrides::default);
        &EMPTY
    }
}

impl TopicOverrides {
    pub fn is_empty(&self) -> bool {
        *self == TopicOverrides::default()
    }

    /// Returns whether any override applies only to topics that store messages.
    pub(crate) fn needs_log(&self) -> bool {
        self.wal_sync_mode.is_some()
            || self.persistence.is_some()
            || self.retention_time_ms.is_some()
            || self.retention_bytes.is_some()
            || self.ordered.is_some()
            || self.has_tasks()
    }

    /// Returns whether any task queue setting or schedule is set.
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

    /// Copies every value that is set in `set` into these overrides. Its limits are recorded as set
    /// by an administrator whose rights have the scope `authority`.
    pub fn merge(&mut self, set: &TopicOverrides, authority: Authority) {
        self.wal_sync_mode = set.wal_sync_mode.or(self.wal_sync_mode);
        self.persistence = set.persistence.or(self.persistence);
        self.retention_time_ms = set.retention_time_ms.or(self.retention_time_ms);
        self.retention_bytes = set.retention_bytes.or(self.retention_bytes);
        self.ordered = set.ordered.or(self.ordered);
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

    /// Removes one override, so that the setting is inherited again. `name` is `wal_sync_mode`,
    /// `persistence`, `retention_time_ms`, `retention_bytes`, `dead_letter_topic`, `ordered`, a
    /// limit, `labels.<key>`, `queue.<setting>` or `schedules.<name>`. A limit keeps any value that
    /// was set with a wider scope than `authority`.
    ///
    /// # Errors
    /// [`Invalid`](crate::FaultKind::Invalid), listing the valid names.
    pub fn clear(&mut self, name: &str, authority: Authority) -> Result<(), Fault> {
        match name.split_once('.') {
            Some(("labels", label)) => drop(self.labels.remove(label)),
            Some(("schedules", schedule)) => {
                self.schedules.remove(schedule);
                self.schedule_creators.remove(schedule);
            }
            Some(("queue", setting))
                if setting == RETIRED_QUEUE_SETTING
                    || QUEUE_SETTINGS.iter().any(|entry| entry.0 == setting) =>
            {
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
            "ordered" => self.ordered = None,
            other => match Limit::parse(other) {
                Ok(limit) => self.update_limit(limit, |scoped| scoped.above(authority)),
                Err(_) => {
                    return Err(Fault::invalid(format!(
                        "unknown setting `{}`; expected one of wal_sync_mode, persistence, \
                         retention_time_ms, retention_bytes, dead_letter_topic, ordered, \
                         labels.<key>, queue.<setting>, schedules.<name>, {}",
                        name.escape_debug(),
                        LIMITS.map(Limit::as_str).join(", ")
                    )));
                }
            },
        }
        Ok(())
    }

    /// Validates the limits, task queue settings, schedules and labels. It runs when a change is
    /// applied, and so leaves out cron expressions.
    ///
    /// # Errors
    /// [`Invalid`](crate::FaultKind::Invalid), naming the setting.
    pub fn check(&self) -> Result<(), Fault> {
        self.limits.check()?;
        QueuePolicy::parse(&self.queue)?;
        if self.schedules.len() > SCHEDULES_MAX {
            return Err(Fault::invalid(format!(
                "a topic can have at most {SCHEDULES_MAX} schedules; remove one"
            )));
        }
        self.schedules.iter().try_for_each(|(name, schedule)| schedule.check_stored(name))?;
        if self.labels.len() > LABELS_MAX {
            return Err(Fault::invalid(format!(
                "too many labels: {} given, but a topic can have at most {LABELS_MAX}",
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
