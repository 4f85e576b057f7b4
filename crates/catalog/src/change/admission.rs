//! Validation that a catalog change must pass before it is proposed to Raft, whichever API it
//! comes from.
//!
//! These checks do not run when a change is applied, because every broker version must replay a
//! stored log to the same state. A new rule for an existing change therefore belongs here. The
//! consensus layer checks every proposal, and the manifest planner checks every step.

use super::{
    BranchTopic, Change, ConfigureLoadManager, ConfigureTopic, CreateTopic, SetFailurePolicy,
};
use crate::time_limits::{check_duration, check_task};
use crate::{Catalog, SYSTEM_NAMESPACE, Topic, TopicOverrides, is_audit_topic};
use crate::{Companion, ObjectKey, is_companion_topic};
use danube_core::fault::Fault;
use danube_core::intent::StreamSettings;
use danube_core::name::TopicName;
use danube_core::quantity::duration_ms;
use danube_core::task::{QueuePolicy, TaskOptions, attribute};

impl Catalog {
    /// Checks that `change` may be proposed to Raft. It can still be rejected when it is applied.
    ///
    /// # Errors
    /// `Invalid`, `NotFound` or `Precondition`, with the reason.
    pub fn admit(&self, change: &Change) -> Result<(), Fault> {
        if let Some(ObjectKey::Topic(name) | ObjectKey::Subscription(name, _)) = change.object()
            && is_companion_topic(&name)
        {
            let kind = Companion::of(&name).map_or(Companion::History, |(kind, _)| kind);
            return Err(Fault::precondition(format!(
                "`{name}` is reserved for the {kind} of a queue; change or delete that queue \
                 instead"
            )));
        }
        match change {
            Change::CreateTopic(create) => self.admit_topic(create),
            Change::ConfigureTopic(configure) => self.admit_configuration(configure),
            Change::SetFailurePolicy(set) => self.admit_failure_policy(set),
            Change::BranchTopic(branch) => self.admit_branch(branch),
            Change::SetTemplate(set) => {
                let idle_ms = set.template.expires_after_idle_ms.unwrap_or(0);
                check_duration("expires_after_idle", idle_ms)?;
                self.admit_overrides(&set.template.overrides)
            }
            Change::SetIntent(set) => {
                check_not_audit_log(&set.topic, "get another intent")?;
                match self.first_partition(&set.topic) {
                    Some(topic) if topic.overrides.dead_letter_topic.is_none() => {
                        check_dead_letter_name(&set.topic, Some(&set.intent.expand(&set.topic)))
                    }
                    _ => Ok(()),
                }
            }
            Change::ConfigureLoadManager(ConfigureLoadManager { set }) => [
                ("cooldown_seconds", set.cooldown_seconds),
                ("min_topic_age_seconds", set.min_topic_age_seconds),
                ("topic_move_cooldown_seconds", set.topic_move_cooldown_seconds),
            ]
            .into_iter()
            .try_for_each(|(name, seconds)| {
                check_duration(name, seconds.unwrap_or(0).saturating_mul(1_000))
            }),
            Change::DeleteTopic(delete) => check_not_audit_log(&delete.name, "be deleted"),
            Change::ApplySteps(apply) => {
                let mut changes = apply.steps.iter().flat_map(|step| &step.changes);
                changes.try_for_each(|change| self.admit(change))
            }
            _ => Ok(()),
        }
    }

    fn admit_topic(&self, create: &CreateTopic) -> Result<(), Fault> {
        let name = &create.name;
        if create.partitions.is_some() {
            check_not_audit_log(name, "have partitions")?;
        }
        if let Some(subject) = create.schema_subject.as_deref()
            && self.subject(subject).is_none()
        {
            return Err(Fault::not_found(format!(
                "topic `{name}` cannot be created: schema subject `{}` not found; register a \
                 version of it first",
                subject.escape_debug()
            )));
        }
        if let Some(target) = &create.dead_letter_topic {
            return self.admit_dead_letter_topic(target);
        }
        if name.dead_letter().is_ok() {
            return Ok(());
        }
        let origin = create.origin(self);
        match origin.overrides.dead_letter_topic {
            Some(_) => Ok(()),
            None => check_dead_letter_name(name, origin.settings.as_ref()),
        }
    }

    fn admit_configuration(&self, configure: &ConfigureTopic) -> Result<(), Fault> {
        let ConfigureTopic { topic: name, set, clear } = configure;
        if set.has_tasks() {
            check_not_audit_log(name, "have a queue or schedules")?;
        }
        self.admit_overrides(set)?;
        let Some(topic) = self.first_partition(name) else { return Ok(()) };
        if !self.has_safe_defaults() {
            // A broker of 0.4.0 refuses to apply the change if it cannot read a remaining schedule.
            for (name, schedule) in &topic.overrides.schedules {
                let is_cleared =
                    |setting: &String| setting.strip_prefix("schedules.") == Some(name);
                if !set.schedules.contains_key(name) && !clear.iter().any(is_cleared) {
                    schedule.check(name)?;
                }
            }
        }
        let Some(target) = topic.overrides.dead_letter_topic.clone() else { return Ok(()) };
        let mut after = TopicOverrides { dead_letter_topic: Some(target), ..Default::default() };
        // An unknown name is refused when the change is applied.
        clear.iter().for_each(|setting| drop(after.clear(setting, Default::default())));
        match after.dead_letter_topic {
            Some(_) => Ok(()),
            None => check_dead_letter_name(name, topic.settings.as_ref()),
        }
    }

    fn admit_overrides(&self, set: &TopicOverrides) -> Result<(), Fault> {
        check_duration("retention_time_ms", set.retention_time_ms.unwrap_or(0))?;
        let queue = QueuePolicy::parse_new(&set.queue)?;
        for (name, ms) in [
            ("keep_finished", queue.keep_finished_ms.unwrap_or(0)),
            ("keep_output", queue.keep_output_ms),
            ("expire_after", queue.expire_after_ms.values().copied().max().unwrap_or(0)),
            ("dedup_window", queue.dedup_window_ms),
            ("lease_max", queue.lease_ms_max),
            ("lease_total_max", queue.lease_total_ms_max),
            ("rate_per_key", queue.per_key.rate.map_or(0, |rate| rate.period_ms)),
        ] {
            check_duration(name, ms)?;
        }
        for (name, schedule) in &set.schedules {
            schedule.check(name)?;
            check_duration("every", schedule.every.as_deref().map_or(Ok(0), duration_ms)?)?;
            let mut task = TaskOptions::default();
            schedule
                .attributes
                .iter()
                .try_for_each(|(name, value)| task.apply_attribute(name, value))?;
            check_task(&task)?;
            let durations = [attribute::DELAY, attribute::EXPIRES_IN];
            if let Some(name) =
                durations.iter().find(|name| schedule.attributes.contains_key(**name))
            {
                return Err(Fault::invalid(format!("a schedule cannot have `{name}`")));
            }
            if task.expires_at.is_some() {
                return Err(Fault::invalid(
                    "a schedule cannot have `x-danube-expires-at-ms`, which names a single time",
                ));
            }
            if task.deliver_at.is_some() {
                return Err(Fault::invalid(
                    "a schedule cannot have `x-danube-deliver-at-ms`, which names a single time; \
                     shift its firings with `cron`",
                ));
            }
        }
        set.dead_letter_topic.iter().try_for_each(|target| self.admit_dead_letter_topic(target))
    }

    fn admit_failure_policy(&self, set: &SetFailurePolicy) -> Result<(), Fault> {
        let policy = &set.policy;
        check_duration("ack_timeout_ms", policy.ack_timeout_ms)?;
        check_duration("base_redelivery_delay_ms", policy.base_redelivery_delay_ms)?;
        check_duration("max_redelivery_delay_ms", policy.max_redelivery_delay_ms)?;
        policy.dead_letter_topic.iter().try_for_each(|target| self.admit_dead_letter_topic(target))
    }

    fn admit_branch(&self, branch: &BranchTopic) -> Result<(), Fault> {
        let Some(source) = self.first_partition(&branch.source) else { return Ok(()) };
        match &source.overrides.dead_letter_topic {
            Some(target) => self.admit_dead_letter_topic(target),
            None => check_dead_letter_name(&branch.target, source.settings.as_ref()),
        }
    }

    /// Rejects a dead-letter topic that is in the reserved system namespace, or whose name is that
    /// of a partition that does not exist.
    fn admit_dead_letter_topic(&self, target: &TopicName) -> Result<(), Fault> {
        if target.namespace().as_str() == SYSTEM_NAMESPACE {
            return Err(Fault::precondition(format!(
                "`{target}` cannot be a dead-letter topic: namespace `{SYSTEM_NAMESPACE}` is \
                 reserved for the brokers' audit logs; name another topic"
            )));
        }
        if target.partition().is_some() && self.topic(target).is_none() {
            return Err(Fault::precondition(format!(
                "`{target}` cannot be a dead-letter topic: names ending in `-part-<number>` are \
                 for partitions; name another topic"
            )));
        }
        Ok(())
    }

    /// Returns the first partition of the topic `name`, or the topic itself if it has none.
    pub fn first_partition(&self, name: &TopicName) -> Option<&Topic> {
        self.topic(self.partitions(name).first()?)
    }
}

/// Rejects a topic whose intent needs a dead-letter topic, if appending `-dlq` would make the name
/// too long.
fn check_dead_letter_name(
    name: &TopicName,
    settings: Option<&StreamSettings>,
) -> Result<(), Fault> {
    match settings.filter(|settings| settings.dlq_suffix.is_some()) {
        Some(settings) if name.dead_letter().is_err() => Err(Fault::invalid(format!(
            "the name of topic `{name}` leaves no room for `-dlq`, which intent `{}` appends for \
             its dead-letter topic; shorten the name by up to 4 bytes, or name another dead-letter \
             topic",
            settings.intent
        ))),
        _ => Ok(()),
    }
}

fn check_not_audit_log(name: &TopicName, action: &str) -> Result<(), Fault> {
    if is_audit_topic(name) {
        return Err(Fault::precondition(format!("`{name}` is an audit log and cannot {action}")));
    }
    Ok(())
}
