//! The commands of the catalog state machine, one file each, stored in the Raft log as JSON.
//!
//! A new change needs a file, a [`Change`] variant, a line in
//! `docs/formats/golden/catalog-changes.jsonl` and a new [`LEVEL`].
//!
//! Invariant: applying is deterministic. A change reads only itself, its stamp and the catalog, and
//! an unreadable one is an error, never skipped.

mod accept_log;
mod add_partitions;
mod admission;
mod adopt_schema_subject;
mod apply_steps;
mod assign_topic;
mod assign_topics;
mod attach_consumer;
mod branch_topic;
mod cancel_tree;
mod configure_erasure;
mod configure_load_manager;
mod configure_storage;
mod configure_subscription;
mod configure_topic;
mod configure_topic_schema;
mod configure_wal;
mod configure_write_buffer;
mod cost;
mod create_binding;
mod create_dead_letter_topic;
mod create_namespace;
mod create_role;
mod create_subscription;
mod create_topic;
mod delete_binding;
mod delete_namespace;
mod delete_role;
mod delete_schema;
mod delete_subscription;
mod delete_template;
mod delete_topic;
mod erase_reasons;
mod expire_topics;
mod fence;
mod finalize_upgrade;
mod force_move;
mod forget_tails;
mod growth;
mod lose_broker;
mod open_log;
mod pause_webhook;
mod record_log_end;
mod record_lost_offsets;
mod record_pattern;
mod record_queue_ends;
mod register_broker;
mod register_schema;
mod release_topic;
mod release_topics;
mod remove_broker;
mod restore_topics;
mod revoke_subject;
mod set_broker_busy;
mod set_broker_state;
mod set_compatibility;
mod set_dispatch_config;
mod set_failure_policy;
mod set_intent;
mod set_namespace_policies;
mod set_paused;
mod set_template;
mod set_validation_policy;
mod set_webhook;
mod start_incarnation;
mod take_over;
#[cfg(test)]
mod tests;
mod update_backups;
mod update_queue;
mod update_replication;
mod use_tasks;

pub use accept_log::AcceptLog;
pub use add_partitions::AddPartitions;
pub use adopt_schema_subject::{AdoptSchemaSubject, other_subject};
pub use apply_steps::{APPLY_STEPS_MAX, ApplyStep, ApplySteps, StepResult};
pub use assign_topic::AssignTopic;
pub use assign_topics::AssignTopics;
pub use attach_consumer::{AttachConsumer, KEY_FILTER_LEN_MAX, KEY_FILTERS_MAX};
pub use branch_topic::BranchTopic;
pub use cancel_tree::CancelTree;
pub use configure_erasure::{ConfigureErasure, ERASURE_LEVEL};
pub use configure_load_manager::ConfigureLoadManager;
pub use configure_storage::ConfigureStorage;
pub use configure_subscription::{ConfigureSubscription, SubscriptionUpdate};
pub use configure_topic::ConfigureTopic;
pub use configure_topic_schema::ConfigureTopicSchema;
pub use configure_wal::ConfigureWal;
pub use configure_write_buffer::ConfigureWriteBuffer;
pub use create_binding::CreateBinding;
pub use create_dead_letter_topic::CreateDeadLetterTopic;
pub use create_namespace::CreateNamespace;
pub use create_role::CreateRole;
pub use create_subscription::CreateSubscription;
pub use create_topic::{CreateTopic, PARTITIONS_MAX, SCHEMA_SUBJECT_LEN_MAX};
pub use danube_core::policy::RetryPolicy;
pub use delete_binding::DeleteBinding;
pub use delete_namespace::DeleteNamespace;
pub use delete_role::DeleteRole;
pub use delete_schema::DeleteSchema;
pub use delete_subscription::DeleteSubscription;
pub use delete_template::DeleteTemplate;
pub use delete_topic::DeleteTopic;
pub use erase_reasons::{EraseReasons, OldReasons};
pub use expire_topics::{EXPIRE_TOPICS_MAX, ExpireTopics, UnusedPartition, UnusedTopic};
pub use fence::{FENCE_LEVEL, Fence};
pub use finalize_upgrade::FinalizeUpgrade;
pub use force_move::ForceMove;
pub use forget_tails::ForgetTails;
pub use growth::Growth;
pub use lose_broker::{LOSE_TOPICS_MAX, LoseBroker};
pub use open_log::OpenLog;
pub use pause_webhook::PauseWebhook;
pub use record_log_end::{LOG_END_LEVEL, RecordLogEnd, UPLOADED_END_LEVEL};
pub use record_lost_offsets::{LOST_OFFSETS_LEVEL, RecordLostOffsets};
pub use record_pattern::RecordPattern;
pub use record_queue_ends::{QueueEnd, RecordQueueEnds};
pub use register_broker::RegisterBroker;
pub use register_schema::{DESCRIPTION_LEN_MAX, LABEL_LEN_MAX, RegisterSchema, TAGS_MAX};
pub use release_topic::{MOVE_ID_LEVEL, MoveId, ReleaseTopic};
pub use release_topics::{ReleaseTopics, ReleasedTopic};
pub use remove_broker::RemoveBroker;
pub use restore_topics::{RestoreTopics, RestoredContent};
pub use revoke_subject::RevokeSubject;
pub use set_broker_busy::SetBrokerBusy;
pub use set_broker_state::SetBrokerState;
pub use set_compatibility::SetCompatibility;
pub use set_dispatch_config::{SetDispatchConfig, UNACKED_MESSAGES_MAX};
pub use set_failure_policy::SetFailurePolicy;
pub use set_intent::SetIntent;
pub use set_namespace_policies::SetNamespacePolicies;
pub use set_paused::SetPaused;
pub use set_template::SetTemplate;
pub use set_validation_policy::SetValidationPolicy;
pub use set_webhook::{NewSubscription, SetWebhook, WebhookUpdate};
pub use start_incarnation::StartIncarnation;
pub use take_over::{CopiedTopic, TakeOver, VERIFIED_COPY_LEVEL};
pub use update_backups::UpdateBackups;
pub use update_queue::{RetryDecision, UpdateQueue};
pub use update_replication::UpdateReplication;
pub use use_tasks::{TASKS_LEVEL, UseTasks};

pub use crate::level::LEVEL;
pub use crate::topic::TopicRef;

use crate::level::too_new;
use crate::limits::Authority;
use crate::log_end::ContentToken;
use crate::security::Creator;
use crate::{AUDIT_TOPIC, Catalog, CompatibilitySettings, ObjectKey, TrailEntry};
use danube_core::fault::Fault;
use danube_core::ids::{Epoch, Incarnation, NodeId, Offset, SchemaId, SubscriptionId, WallMs};
use danube_core::intent::Persistence;
use danube_core::name::{SubscriptionName, TopicName};
use danube_core::task::{DEDUP_SCOPE, EXPIRE_AFTER, KEEP_OUTPUT, READ_AHEAD};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The format level from which a topic can have the queue setting `read_ahead`.
const READ_AHEAD_LEVEL: u32 = 21;
/// The format level that records who set a limit and who created a schedule.
pub const ATTRIBUTION_LEVEL: u32 = 16;

/// Time and origin of a command, set by the proposer so that applying it is deterministic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Stamp {
    /// Wall-clock time of the proposal.
    pub at: WallMs,
    /// The proposing broker, which by default owns topics that the change creates. Requires format
    /// level 5 unless standalone.
    #[serde(default = "NodeId::alone", skip_serializing_if = "NodeId::is_alone")]
    pub node: NodeId,
    /// The widest scope (topic, namespace or cluster) in which the requester holds the permission
    /// for the change. Any value but `Cluster` requires format level 16.
    #[serde(default, skip_serializing_if = "Authority::is_cluster")]
    pub authority: Authority,
}

impl Stamp {
    /// Returns a stamp for a standalone broker at time `at`.
    pub fn at(at: WallMs) -> Stamp {
        Stamp { at, node: NodeId::STANDALONE, authority: Authority::Cluster }
    }
}

/// A catalog change as stored in the Raft log, with its format level and stamp.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Command {
    /// The catalog format level that a broker must support to apply this command.
    pub level: u32,
    /// Time and origin of the proposal.
    pub stamp: Stamp,
    /// Requester to record in the audit trail, if any. Requires format level 4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// A precondition that keeps a delayed command from being applied. Requires [`FENCE_LEVEL`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fence: Option<Box<Fence>>,
    pub change: Change,
}

impl Command {
    /// Creates a command for `change`, proposed at time `at`.
    pub fn new(change: Change, at: WallMs) -> Command {
        Command { level: change.level(), stamp: Stamp::at(at), by: None, fence: None, change }
    }

    /// Sets the proposing broker.
    #[must_use]
    pub fn from_node(self, node: NodeId) -> Command {
        let level = if node.is_alone() { self.level } else { self.level.max(5) };
        Command { level, stamp: Stamp { node, ..self.stamp }, ..self }
    }

    /// Sets the requester to record in the audit trail.
    #[must_use]
    pub fn by(self, by: impl Into<String>) -> Command {
        Command { level: self.level.max(4), by: Some(by.into()), ..self }
    }

    /// Sets the widest scope (topic, namespace or cluster) in which the requester holds the
    /// permission for the change.
    #[must_use]
    pub fn with_authority(self, authority: Authority) -> Command {
        let level =
            if authority.is_cluster() { self.level } else { self.level.max(ATTRIBUTION_LEVEL) };
        Command { level, stamp: Stamp { authority, ..self.stamp }, ..self }
    }

    /// Encodes the command as JSON for the Raft log.
    pub fn encode(&self) -> Value {
        serde_json::to_value(self).expect("plain data with text keys is a JSON value")
    }

    /// Decodes the output of [`Command::encode`].
    ///
    /// # Errors
    /// [`Unsupported`](crate::FaultKind::Unsupported) if a newer version wrote it;
    /// [`Internal`](crate::FaultKind::Internal) if it is corrupt. The caller must stop, because
    /// later commands depend on it.
    pub fn decode(stored: &Value) -> Result<Command, Fault> {
        let level = stored.get("level").and_then(Value::as_u64).ok_or_else(|| {
            Fault::internal(format!("catalog command is damaged: no level in `{stored}`"))
        })?;
        let level = u32::try_from(level).unwrap_or(u32::MAX);
        if level > LEVEL {
            return Err(too_new("command", level));
        }
        Command::deserialize(stored).map_err(|error| {
            Fault::internal(format!(
                "catalog command of level {level} cannot be read by this version of danube, which \
                 supports level {LEVEL}: {error}; it is damaged, or was written by an incompatible \
                 build"
            ))
        })
    }
}

/// A mutation of the catalog. Each variant's type documents its effect; [`Change::level`] gives the
/// format level that it requires.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    CreateNamespace(CreateNamespace),
    DeleteNamespace(DeleteNamespace),
    CreateTopic(CreateTopic),
    DeleteTopic(DeleteTopic),
    AttachConsumer(AttachConsumer),
    DeleteSubscription(DeleteSubscription),
    SetFailurePolicy(SetFailurePolicy),
    SetDispatchConfig(SetDispatchConfig),
    StartIncarnation(StartIncarnation),
    RegisterSchema(RegisterSchema),
    DeleteSchema(DeleteSchema),
    SetCompatibility(SetCompatibility),
    ConfigureTopicSchema(ConfigureTopicSchema),
    SetValidationPolicy(SetValidationPolicy),
    AdoptSchemaSubject(AdoptSchemaSubject),
    SetNamespacePolicies(SetNamespacePolicies),
    ConfigureTopic(ConfigureTopic),
    SetIntent(SetIntent),
    AddPartitions(AddPartitions),
    CreateSubscription(CreateSubscription),
    ApplySteps(ApplySteps),
    OpenLog(OpenLog),
    AcceptLog(AcceptLog),
    AssignTopic(AssignTopic),
    AssignTopics(AssignTopics),
    ReleaseTopic(ReleaseTopic),
    ReleaseTopics(ReleaseTopics),
    SetTemplate(SetTemplate),
    DeleteTemplate(DeleteTemplate),
    ExpireTopics(ExpireTopics),
    CreateRole(CreateRole),
    DeleteRole(DeleteRole),
    CreateBinding(CreateBinding),
    DeleteBinding(DeleteBinding),
    RevokeSubject(RevokeSubject),
    ConfigureStorage(ConfigureStorage),
    BranchTopic(BranchTopic),
    ConfigureWriteBuffer(ConfigureWriteBuffer),
    RegisterBroker(RegisterBroker),
    SetBrokerState(SetBrokerState),
    LoseBroker(LoseBroker),
    RemoveBroker(RemoveBroker),
    TakeOver(TakeOver),
    ForgetTails(ForgetTails),
    ForceMove(ForceMove),
    FinalizeUpgrade(FinalizeUpgrade),
    ConfigureLoadManager(ConfigureLoadManager),
    SetBrokerBusy(SetBrokerBusy),
    CancelTree(CancelTree),
    UseTasks(UseTasks),
    ConfigureWal(ConfigureWal),
    RecordLogEnd(RecordLogEnd),
    RecordQueueEnds(RecordQueueEnds),
    UpdateReplication(UpdateReplication),
    UpdateQueue(UpdateQueue),
    SetWebhook(SetWebhook),
    PauseWebhook(PauseWebhook),
    UpdateBackups(UpdateBackups),
    SetPaused(SetPaused),
    RestoreTopics(RestoreTopics),
    ConfigureSubscription(ConfigureSubscription),
    CreateDeadLetterTopic(CreateDeadLetterTopic),
    RecordLostOffsets(RecordLostOffsets),
    RecordPattern(RecordPattern),
    ConfigureErasure(ConfigureErasure),
    EraseReasons(EraseReasons),
}

impl Change {
    /// Returns the catalog format level that a broker must support to apply this change.
    pub fn level(&self) -> u32 {
        if self.names_dedup_scope() || self.exempts_from_order() {
            return crate::DEFAULTS_LEVEL;
        }
        if self.needs_order_level() {
            return crate::ORDER_LEVEL;
        }
        if self.introduces_extended_name() { self.own_level().max(6) } else { self.own_level() }
    }

    /// Returns whether a change of an earlier level carries the queue setting `dedup_scope`.
    fn names_dedup_scope(&self) -> bool {
        match self {
            Change::ConfigureTopic(change) => change.affects_queue_setting(DEDUP_SCOPE),
            Change::SetTemplate(change) => {
                change.template.overrides.queue.contains_key(DEDUP_SCOPE)
            }
            Change::RestoreTopics(RestoreTopics::Finish { content, .. }) => {
                content.topics.values().any(|topic| {
                    topic.dedups_by_routing_key || topic.overrides.queue.contains_key(DEDUP_SCOPE)
                })
            }
            _ => false,
        }
    }

    /// Returns whether a change of an earlier level carries `unordered`.
    fn exempts_from_order(&self) -> bool {
        match self {
            Change::ConfigureSubscription(change) => change.set.unordered.is_some(),
            Change::SetWebhook(SetWebhook { create: Some(create), .. }) => {
                create.set.unordered.is_some()
            }
            Change::RestoreTopics(RestoreTopics::Finish { content, .. }) => {
                content.topics.values().any(crate::Topic::has_new_order_fields)
            }
            _ => false,
        }
    }

    /// Returns whether a change of an earlier level carries `ordered` or a filter.
    fn needs_order_level(&self) -> bool {
        match self {
            Change::ConfigureTopic(change) => change.set.ordered.is_some() || change.clears_order(),
            Change::SetTemplate(change) => change.template.overrides.ordered.is_some(),
            Change::SetWebhook(SetWebhook { create: Some(create), .. }) => !create.set.is_empty(),
            Change::RestoreTopics(RestoreTopics::Finish { content, .. }) => {
                content.topics.values().any(crate::Topic::needs_order_level)
            }
            _ => false,
        }
    }

    /// Records `creator` for each schedule or webhook that this change sets.
    pub fn set_creator(&mut self, creator: &Creator) {
        match self {
            Change::ConfigureTopic(ConfigureTopic { set, .. }) => {
                let names = set.schedules.keys();
                set.schedule_creators = names.map(|name| (name.clone(), creator.clone())).collect();
            }
            Change::SetWebhook(SetWebhook { set: Some(update), .. }) => {
                update.creator = Some(creator.clone());
            }
            Change::ApplySteps(apply) => {
                let changes = apply.steps.iter_mut().flat_map(|step| &mut step.changes);
                changes.for_each(|change| change.set_creator(creator));
            }
            _ => {}
        }
    }

    /// Returns whether this change introduces a name with dots or more than two segments, which
    /// requires format level 6. Changes that only refer to such a name need no check: they follow
    /// the change that introduced it in the Raft log.
    fn introduces_extended_name(&self) -> bool {
        let is_extended =
            |name: &TopicName| name.topic().contains('/') || name.as_str().contains('.');
        let (name, target) = match self {
            Change::CreateNamespace(change) => return change.name.as_str().contains('.'),
            Change::CreateTopic(change) => (Some(&change.name), &change.dead_letter_topic),
            Change::ConfigureTopic(change) => (None, &change.set.dead_letter_topic),
            Change::SetFailurePolicy(change) => (None, &change.policy.dead_letter_topic),
            _ => return false,
        };
        name.into_iter().chain(target).any(is_extended)
    }

    fn own_level(&self) -> u32 {
        match self {
            Change::AttachConsumer(AttachConsumer { token: Some(_), .. }) => {
                crate::security::HOLDER_TOKENS_LEVEL
            }
            Change::CreateNamespace(_)
            | Change::DeleteNamespace(_)
            | Change::DeleteTopic(_)
            | Change::AttachConsumer(_)
            | Change::StartIncarnation(_) => 1,
            Change::DeleteSubscription(change) if change.ends.is_empty() => 1,
            Change::DeleteSubscription(_) => 7,
            Change::SetFailurePolicy(change) if !change.by_hand => 1,
            Change::SetFailurePolicy(_) => 5,
            Change::CreateTopic(change) if change.is_audit_log() => match change.name.as_str() {
                AUDIT_TOPIC => 8,
                _ => 11,
            },
            Change::CreateTopic(change) if change.dead_letter_topic.is_none() => 1,
            Change::CreateTopic(_) => 4,
            Change::SetDispatchConfig(change) if change.max_unacked_messages.is_none() => {
                crate::DEFAULTS_LEVEL
            }
            Change::SetDispatchConfig(_) => 2,
            Change::RegisterSchema(_)
            | Change::DeleteSchema(_)
            | Change::SetCompatibility(_)
            | Change::ConfigureTopicSchema(_)
            | Change::SetValidationPolicy(_)
            | Change::AdoptSchemaSubject(_) => 3,
            Change::ConfigureTopic(change) if change.affects_queue_setting(READ_AHEAD) => {
                READ_AHEAD_LEVEL
            }
            Change::SetTemplate(change)
                if change.template.overrides.queue.contains_key(READ_AHEAD) =>
            {
                READ_AHEAD_LEVEL
            }
            Change::ConfigureTopic(change) if change.affects_queue_setting(KEEP_OUTPUT) => {
                crate::STEPS_LEVEL
            }
            Change::SetTemplate(change)
                if change.template.overrides.queue.contains_key(KEEP_OUTPUT) =>
            {
                crate::STEPS_LEVEL
            }
            Change::ConfigureTopic(change) if change.affects_queue_setting(EXPIRE_AFTER) => {
                crate::EXPIRY_LEVEL
            }
            Change::SetTemplate(change)
                if change.template.overrides.queue.contains_key(EXPIRE_AFTER) =>
            {
                crate::EXPIRY_LEVEL
            }
            Change::ConfigureTopic(change) if !change.set.schedule_creators.is_empty() => {
                ATTRIBUTION_LEVEL
            }
            Change::ConfigureTopic(change) if change.affects_tasks() => TASKS_LEVEL,
            Change::SetTemplate(change) if change.template.overrides.has_tasks() => TASKS_LEVEL,
            Change::ConfigureTopic(change) if change.set.persistence.is_some() => {
                level_of(change.set.persistence)
            }
            Change::SetNamespacePolicies(_)
            | Change::ConfigureTopic(_)
            | Change::SetIntent(_)
            | Change::AddPartitions(_)
            | Change::CreateSubscription(_) => 4,
            Change::ApplySteps(change) => change.level(),
            Change::AcceptLog(AcceptLog { is_complete: true, .. }) => UPLOADED_END_LEVEL,
            Change::OpenLog(OpenLog { log_id: Some(_), .. }) => crate::DEFAULTS_LEVEL,
            Change::OpenLog(_) | Change::AcceptLog(_) => 5,
            Change::ReleaseTopic(ReleaseTopic { move_id: Some(_), .. }) => MOVE_ID_LEVEL,
            Change::AssignTopic(_) | Change::ReleaseTopic(ReleaseTopic { to: None, .. }) => 5,
            Change::SetTemplate(change) if change.template.overrides.persistence.is_some() => {
                level_of(change.template.overrides.persistence)
            }
            Change::SetTemplate(_) | Change::DeleteTemplate(_) | Change::ExpireTopics(_) => 6,
            Change::CreateRole(_)
            | Change::DeleteRole(_)
            | Change::CreateBinding(_)
            | Change::DeleteBinding(_)
            | Change::RevokeSubject(_) => 8,
            Change::ConfigureStorage(_) => 9,
            Change::BranchTopic(_) | Change::ConfigureWriteBuffer(_) => 10,
            Change::TakeOver(change) if change.topics.iter().any(|copied| copied.is_verified) => {
                VERIFIED_COPY_LEVEL
            }
            Change::TakeOver(TakeOver { log_end: Some(_), .. })
            | Change::RecordLogEnd(RecordLogEnd { uploaded: Some(_), .. }) => UPLOADED_END_LEVEL,
            Change::ReleaseTopic(_)
            | Change::RegisterBroker(_)
            | Change::SetBrokerState(_)
            | Change::LoseBroker(_)
            | Change::TakeOver(_)
            | Change::ForgetTails(_)
            | Change::ForceMove(_)
            | Change::FinalizeUpgrade(_)
            | Change::RemoveBroker(_) => 11,
            Change::SetBrokerBusy(_) | Change::ConfigureLoadManager(_) => 12,
            Change::ConfigureWal(_) => 14,
            Change::ConfigureErasure(_) | Change::EraseReasons(_) => ERASURE_LEVEL,
            Change::AssignTopics(_) | Change::ReleaseTopics(_) => crate::GROUP_MOVE_LEVEL,
            Change::RecordLogEnd(_) => LOG_END_LEVEL,
            Change::RecordLostOffsets(_) => LOST_OFFSETS_LEVEL,
            Change::RecordPattern(_) => crate::ORDER_LEVEL,
            Change::RecordQueueEnds(_) => crate::QUEUE_ENDS_LEVEL,
            Change::UpdateReplication(_) => crate::REPLICATION_LEVEL,
            Change::UpdateQueue(
                UpdateQueue::KeepSteps { .. }
                | UpdateQueue::KeepOutput { .. }
                | UpdateQueue::KeepDeadSteps { .. }
                | UpdateQueue::KeepRetries { .. },
            ) => crate::STEPS_LEVEL,
            Change::UpdateQueue(UpdateQueue::KeepNames { .. }) => crate::WORKFLOWS_LEVEL,
            Change::UpdateQueue(UpdateQueue::ReleaseNames { .. }) => crate::RELEASE_NAMES_LEVEL,
            Change::UpdateQueue(_) => crate::RESULTS_LEVEL,
            Change::SetWebhook(SetWebhook {
                set: Some(WebhookUpdate { seed: Some(_), .. }),
                ..
            })
            | Change::PauseWebhook(_) => crate::WEBHOOK_STATE_LEVEL,
            Change::SetWebhook(_) => crate::WEBHOOK_LEVEL,
            Change::UpdateBackups(UpdateBackups::Warn { .. }) => crate::BACKUP_WARNINGS_LEVEL,
            Change::UpdateBackups(_) => crate::BACKUP_LEVEL,
            Change::CancelTree(change) if change.covers_namespace => crate::OUTCOMES_LEVEL,
            Change::CancelTree(change) if !change.by.is_empty() => crate::TASK_EVENTS_LEVEL,
            Change::SetPaused(_) => crate::PAUSE_LEVEL,
            Change::RestoreTopics(_) => crate::TOPIC_RESTORE_LEVEL,
            Change::ConfigureSubscription(_) | Change::CreateDeadLetterTopic(_) => {
                crate::ORDER_LEVEL
            }
            Change::CancelTree(change) if change.keeps_expired => 14,
            Change::UseTasks(_) | Change::CancelTree(_) => TASKS_LEVEL,
        }
    }

    /// Returns the labels of this change's possible outcomes, for test coverage.
    pub fn outcomes(&self) -> &'static [&'static str] {
        match self {
            Change::CreateNamespace(_) => create_namespace::OUTCOMES,
            Change::DeleteNamespace(_) => delete_namespace::OUTCOMES,
            Change::CreateTopic(_) => create_topic::OUTCOMES,
            Change::DeleteTopic(_) => delete_topic::OUTCOMES,
            Change::AttachConsumer(_) => attach_consumer::OUTCOMES,
            Change::DeleteSubscription(_) => delete_subscription::OUTCOMES,
            Change::SetFailurePolicy(_) => set_failure_policy::OUTCOMES,
            Change::SetDispatchConfig(_) => set_dispatch_config::OUTCOMES,
            Change::StartIncarnation(_) => start_incarnation::OUTCOMES,
            Change::RegisterSchema(_) => register_schema::OUTCOMES,
            Change::DeleteSchema(_) => delete_schema::OUTCOMES,
            Change::SetCompatibility(_) => set_compatibility::OUTCOMES,
            Change::ConfigureTopicSchema(_) => configure_topic_schema::OUTCOMES,
            Change::SetValidationPolicy(_) => set_validation_policy::OUTCOMES,
            Change::AdoptSchemaSubject(_) => adopt_schema_subject::OUTCOMES,
            Change::SetNamespacePolicies(_) => set_namespace_policies::OUTCOMES,
            Change::ConfigureTopic(_) => configure_topic::OUTCOMES,
            Change::SetIntent(_) => set_intent::OUTCOMES,
            Change::AddPartitions(_) => add_partitions::OUTCOMES,
            Change::CreateSubscription(_) => create_subscription::OUTCOMES,
            Change::ApplySteps(_) => apply_steps::OUTCOMES,
            Change::OpenLog(_) => open_log::OUTCOMES,
            Change::RecordQueueEnds(_) => record_queue_ends::OUTCOMES,
            Change::AcceptLog(_) => accept_log::OUTCOMES,
            Change::RecordLogEnd(_) => record_log_end::OUTCOMES,
            Change::UpdateReplication(_) => update_replication::OUTCOMES,
            Change::UpdateQueue(_) => update_queue::OUTCOMES,
            Change::SetWebhook(_) => set_webhook::OUTCOMES,
            Change::PauseWebhook(_) => pause_webhook::OUTCOMES,
            Change::UpdateBackups(_) => update_backups::OUTCOMES,
            Change::SetPaused(_) => set_paused::OUTCOMES,
            Change::RestoreTopics(_) => restore_topics::OUTCOMES,
            Change::ConfigureSubscription(_) => configure_subscription::OUTCOMES,
            Change::CreateDeadLetterTopic(_) => create_dead_letter_topic::OUTCOMES,
            Change::AssignTopic(_) => assign_topic::OUTCOMES,
            Change::AssignTopics(_) => assign_topics::OUTCOMES,
            Change::ReleaseTopic(_) => release_topic::OUTCOMES,
            Change::ReleaseTopics(_) => release_topics::OUTCOMES,
            Change::SetTemplate(_) => set_template::OUTCOMES,
            Change::DeleteTemplate(_) => delete_template::OUTCOMES,
            Change::ExpireTopics(_) => expire_topics::OUTCOMES,
            Change::CreateRole(_) => create_role::OUTCOMES,
            Change::DeleteRole(_) => delete_role::OUTCOMES,
            Change::CreateBinding(_) => create_binding::OUTCOMES,
            Change::DeleteBinding(_) => delete_binding::OUTCOMES,
            Change::RevokeSubject(_) => revoke_subject::OUTCOMES,
            Change::ConfigureStorage(_) => configure_storage::OUTCOMES,
            Change::BranchTopic(_) => branch_topic::OUTCOMES,
            Change::ConfigureWriteBuffer(_) => configure_write_buffer::OUTCOMES,
            Change::RegisterBroker(_) => register_broker::OUTCOMES,
            Change::SetBrokerState(_) => set_broker_state::OUTCOMES,
            Change::LoseBroker(_) => lose_broker::OUTCOMES,
            Change::RemoveBroker(_) => remove_broker::OUTCOMES,
            Change::UseTasks(_) => use_tasks::OUTCOMES,
            Change::CancelTree(_) => cancel_tree::OUTCOMES,
            Change::SetBrokerBusy(_) => set_broker_busy::OUTCOMES,
            Change::ConfigureWal(_) => configure_wal::OUTCOMES,
            Change::ConfigureErasure(_) => configure_erasure::OUTCOMES,
            Change::EraseReasons(_) => erase_reasons::OUTCOMES,
            Change::ConfigureLoadManager(_) => configure_load_manager::OUTCOMES,
            Change::FinalizeUpgrade(_) => finalize_upgrade::OUTCOMES,
            Change::ForceMove(_) => force_move::OUTCOMES,
            Change::ForgetTails(_) => forget_tails::OUTCOMES,
            Change::RecordLostOffsets(_) => record_lost_offsets::OUTCOMES,
            Change::RecordPattern(_) => record_pattern::OUTCOMES,
            Change::TakeOver(_) => take_over::OUTCOMES,
        }
    }

    /// Returns the change's JSON tag, such as `create_topic`.
    pub fn tag(&self) -> String {
        let stored = serde_json::to_value(self).expect("plain data with text keys is a JSON value");
        let tags = stored.as_object().expect("a change is an object with one key");
        tags.keys().next().cloned().unwrap_or_default()
    }

    /// Returns the user-managed object that this change targets, if there is exactly one.
    pub fn object(&self) -> Option<ObjectKey> {
        let topic = |name: &TopicName| Some(ObjectKey::Topic(name.base()));
        let subscription = |topic: &TopicName, name: &SubscriptionName| {
            Some(ObjectKey::Subscription(topic.base(), name.clone()))
        };
        match self {
            Change::CreateNamespace(change) => Some(ObjectKey::Namespace(change.name.clone())),
            Change::DeleteNamespace(change) => Some(ObjectKey::Namespace(change.name.clone())),
            Change::SetNamespacePolicies(change) => {
                Some(ObjectKey::Namespace(change.namespace.clone()))
            }
            Change::CreateTopic(change) => topic(&change.name),
            Change::BranchTopic(change) => topic(&change.target),
            Change::RestoreTopics(RestoreTopics::Finish { topic: name, .. }) => topic(name),
            Change::DeleteTopic(change) => topic(&change.name),
            Change::ConfigureTopic(change) => topic(&change.topic),
            Change::SetIntent(change) => topic(&change.topic),
            Change::AddPartitions(change) => topic(&change.topic),
            Change::ConfigureTopicSchema(change) => topic(&change.topic),
            Change::SetValidationPolicy(change) => topic(&change.topic),
            Change::AdoptSchemaSubject(change) => topic(&change.topic),
            Change::DeleteSubscription(change) => subscription(&change.topic, &change.subscription),
            Change::SetFailurePolicy(change) => subscription(&change.topic, &change.subscription),
            Change::SetDispatchConfig(change) => subscription(&change.topic, &change.subscription),
            Change::CreateSubscription(change) => subscription(&change.topic, &change.subscription),
            Change::SetWebhook(change) => subscription(&change.topic, &change.subscription),
            Change::ConfigureSubscription(change) => {
                subscription(&change.topic, &change.subscription)
            }
            Change::CreateDeadLetterTopic(change) => topic(&change.topic),
            Change::SetPaused(change) => match &change.subscription {
                Some(name) => subscription(&change.topic, name),
                None => topic(&change.topic),
            },
            Change::RegisterSchema(change) => Some(ObjectKey::Schema(change.subject.clone())),
            Change::DeleteSchema(change) => Some(ObjectKey::Schema(change.subject.clone())),
            Change::SetCompatibility(change) => Some(ObjectKey::Schema(change.subject.clone())),
            Change::SetTemplate(change) => Some(ObjectKey::Template(change.pattern.clone())),
            Change::DeleteTemplate(change) => Some(ObjectKey::Template(change.pattern.clone())),
            Change::CreateRole(change) => Some(ObjectKey::Role(change.role.name.clone())),
            Change::DeleteRole(change) => Some(ObjectKey::Role(change.role.clone())),
            Change::CreateBinding(change) => Some(ObjectKey::Binding(change.binding.key())),
            Change::DeleteBinding(change) => Some(ObjectKey::Binding(change.binding.clone())),
            Change::RevokeSubject(change) => Some(ObjectKey::Tokens(change.subject.clone())),
            Change::AttachConsumer(_)
            | Change::StartIncarnation(_)
            | Change::ApplySteps(_)
            | Change::OpenLog(_)
            | Change::AcceptLog(_)
            | Change::RecordQueueEnds(_)
            | Change::RecordLogEnd(_)
            | Change::UpdateReplication(_)
            | Change::UpdateQueue(_)
            | Change::PauseWebhook(_)
            | Change::UpdateBackups(_)
            | Change::RestoreTopics(_)
            | Change::AssignTopic(_)
            | Change::AssignTopics(_)
            | Change::ReleaseTopic(_)
            | Change::ReleaseTopics(_)
            | Change::ExpireTopics(_)
            | Change::RegisterBroker(_)
            | Change::TakeOver(_)
            | Change::ForgetTails(_)
            | Change::RecordLostOffsets(_)
            | Change::RecordPattern(_)
            | Change::FinalizeUpgrade(_)
            | Change::SetBrokerBusy(_)
            | Change::CancelTree(_)
            | Change::EraseReasons(_)
            | Change::UseTasks(_)
            | Change::LoseBroker(_) => None,
            Change::ConfigureLoadManager(_) => Some(ObjectKey::LoadManager),
            Change::ForceMove(change) => Some(ObjectKey::Broker(change.broker)),
            Change::SetBrokerState(change) => Some(ObjectKey::Broker(change.broker)),
            Change::RemoveBroker(change) => Some(ObjectKey::Broker(change.broker)),
            Change::ConfigureStorage(_)
            | Change::ConfigureWriteBuffer(_)
            | Change::ConfigureErasure(_)
            | Change::ConfigureWal(_) => Some(ObjectKey::Storage),
        }
    }

    /// Applies the change. On error `catalog` may be partly modified, and the caller must discard
    /// it.
    pub(crate) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        let first_new_topic = catalog.next_topic();
        let outcome = self.dispatch(catalog, stamp)?;
        catalog.limit_new_topics(first_new_topic, stamp.authority);
        Ok(outcome)
    }

    fn dispatch(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        match self {
            Change::CreateNamespace(change) => change.apply(catalog, stamp),
            Change::DeleteNamespace(change) => change.apply(catalog, stamp),
            Change::CreateTopic(change) => change.apply(catalog, stamp),
            Change::DeleteTopic(change) => change.apply(catalog, stamp),
            Change::AttachConsumer(change) => change.apply(catalog, stamp),
            Change::DeleteSubscription(change) => change.apply(catalog, stamp),
            Change::SetFailurePolicy(change) => change.apply(catalog, stamp),
            Change::SetDispatchConfig(change) => change.apply(catalog, stamp),
            Change::StartIncarnation(change) => change.apply(catalog, stamp),
            Change::RegisterSchema(change) => change.apply(catalog, stamp),
            Change::DeleteSchema(change) => change.apply(catalog, stamp),
            Change::SetCompatibility(change) => change.apply(catalog, stamp),
            Change::ConfigureTopicSchema(change) => change.apply(catalog, stamp),
            Change::SetValidationPolicy(change) => change.apply(catalog, stamp),
            Change::AdoptSchemaSubject(change) => change.apply(catalog, stamp),
            Change::SetNamespacePolicies(change) => change.apply(catalog, stamp),
            Change::ConfigureTopic(change) => change.apply(catalog, stamp),
            Change::SetIntent(change) => change.apply(catalog, stamp),
            Change::AddPartitions(change) => change.apply(catalog, stamp),
            Change::CreateSubscription(change) => change.apply(catalog, stamp),
            Change::ApplySteps(change) => change.apply(catalog, stamp),
            Change::OpenLog(change) => change.apply(catalog, stamp),
            Change::AcceptLog(change) => change.apply(catalog, stamp),
            Change::RecordQueueEnds(change) => change.apply(catalog, stamp),
            Change::RecordLogEnd(change) => change.apply(catalog, stamp),
            Change::UpdateReplication(change) => change.apply(catalog, stamp),
            Change::UpdateQueue(change) => change.apply(catalog, stamp),
            Change::SetWebhook(change) => change.apply(catalog, stamp),
            Change::PauseWebhook(change) => change.apply(catalog, stamp),
            Change::UpdateBackups(change) => change.apply(catalog, stamp),
            Change::SetPaused(change) => change.apply(catalog, stamp),
            Change::RestoreTopics(change) => change.apply(catalog, stamp),
            Change::ConfigureSubscription(change) => change.apply(catalog, stamp),
            Change::CreateDeadLetterTopic(change) => change.apply(catalog, stamp),
            Change::AssignTopic(change) => change.apply(catalog, stamp),
            Change::AssignTopics(change) => change.apply(catalog, stamp),
            Change::ReleaseTopic(change) => change.apply(catalog, stamp),
            Change::ReleaseTopics(change) => change.apply(catalog, stamp),
            Change::SetTemplate(change) => change.apply(catalog, stamp),
            Change::DeleteTemplate(change) => change.apply(catalog, stamp),
            Change::ExpireTopics(change) => change.apply(catalog, stamp),
            Change::CreateRole(change) => change.apply(catalog, stamp),
            Change::DeleteRole(change) => change.apply(catalog, stamp),
            Change::CreateBinding(change) => change.apply(catalog, stamp),
            Change::DeleteBinding(change) => change.apply(catalog, stamp),
            Change::RevokeSubject(change) => change.apply(catalog, stamp),
            Change::ConfigureStorage(change) => change.apply(catalog, stamp),
            Change::BranchTopic(change) => change.apply(catalog, stamp),
            Change::ConfigureWriteBuffer(change) => change.apply(catalog, stamp),
            Change::RegisterBroker(change) => change.apply(catalog, stamp),
            Change::SetBrokerState(change) => change.apply(catalog, stamp),
            Change::LoseBroker(change) => change.apply(catalog, stamp),
            Change::RemoveBroker(change) => change.apply(catalog, stamp),
            Change::UseTasks(change) => change.apply(catalog, stamp),
            Change::CancelTree(change) => change.apply(catalog, stamp),
            Change::SetBrokerBusy(change) => change.apply(catalog, stamp),
            Change::ConfigureWal(change) => change.apply(catalog, stamp),
            Change::ConfigureErasure(change) => change.apply(catalog, stamp),
            Change::EraseReasons(change) => change.apply(catalog, stamp),
            Change::ConfigureLoadManager(change) => change.apply(catalog, stamp),
            Change::FinalizeUpgrade(change) => change.apply(catalog, stamp),
            Change::ForceMove(change) => change.apply(catalog, stamp),
            Change::ForgetTails(change) => change.apply(catalog, stamp),
            Change::RecordLostOffsets(change) => change.apply(catalog, stamp),
            Change::RecordPattern(change) => change.apply(catalog, stamp),
            Change::TakeOver(change) => change.apply(catalog, stamp),
        }
    }
}

/// Returns the format level required to read this persistence setting.
fn level_of(persistence: Option<Persistence>) -> u32 {
    if persistence == Some(Persistence::WalBuffered) { 10 } else { 9 }
}

macro_rules! change_from {
    ($($change:ident),+) => {
        $(impl From<$change> for Change {
            fn from(change: $change) -> Change {
                Change::$change(change)
            }
        })+
    };
}

change_from!(
    CreateNamespace,
    DeleteNamespace,
    CreateTopic,
    DeleteTopic,
    AttachConsumer,
    DeleteSubscription,
    SetFailurePolicy,
    SetDispatchConfig,
    StartIncarnation,
    RegisterSchema,
    DeleteSchema,
    SetCompatibility,
    ConfigureTopicSchema,
    SetValidationPolicy,
    AdoptSchemaSubject,
    SetNamespacePolicies,
    ConfigureTopic,
    SetIntent,
    AddPartitions,
    CreateSubscription,
    ApplySteps,
    OpenLog,
    AcceptLog,
    RecordQueueEnds,
    RecordLogEnd,
    AssignTopic,
    AssignTopics,
    ReleaseTopic,
    ReleaseTopics,
    SetTemplate,
    DeleteTemplate,
    ExpireTopics,
    CreateRole,
    DeleteRole,
    CreateBinding,
    DeleteBinding,
    RevokeSubject,
    ConfigureStorage,
    BranchTopic,
    ConfigureWriteBuffer,
    RegisterBroker,
    SetBrokerState,
    LoseBroker,
    TakeOver,
    ForgetTails,
    RecordLostOffsets,
    RecordPattern,
    ForceMove,
    FinalizeUpgrade,
    ConfigureLoadManager,
    SetBrokerBusy,
    CancelTree,
    UseTasks,
    UpdateReplication,
    UpdateBackups,
    UpdateQueue,
    SetWebhook,
    PauseWebhook,
    SetPaused,
    RestoreTopics,
    ConfigureSubscription,
    CreateDeadLetterTopic,
    ConfigureWal,
    ConfigureErasure,
    EraseReasons,
    RemoveBroker
);

impl Catalog {
    /// Applies one command atomically.
    ///
    /// # Errors
    /// The change's own errors, or [`Unsupported`](crate::FaultKind::Unsupported) for a format
    /// level above [`LEVEL`]. The catalog is then unchanged.
    pub fn apply(&mut self, command: &Command) -> Result<Outcome, Fault> {
        if command.level > LEVEL {
            return Err(too_new("command", command.level));
        }
        if let Some(fence) = &command.fence {
            fence.check(self)?;
        }
        let mut next = self.clone();
        if command.level >= crate::QUEUE_ENDS_LEVEL {
            // Raise the format level first: this command may itself delete a queue, whose end
            // offset is recorded only at the new level.
            next.raise_level(command.level);
        }
        let outcome = command.change.apply(&mut next, command.stamp)?;
        if let (Some(by), Some(object)) = (&command.by, command.change.object()) {
            let change = command.change.tag();
            next.append_to_trail(TrailEntry {
                at: command.stamp.at,
                by: by.clone(),
                change,
                object,
            });
        }
        if !matches!(command.change, Change::RecordLogEnd(_)) {
            next.content = ContentToken::default();
        }
        next.raise_level(command.level);
        next.end_interrupted_restore();
        let has_new_levels = next.align_persistence(self);
        if has_new_levels || !(self.moves_groups() && command.change.changes_only_owners()) {
            next.align_dead_letter_persistence(self);
            next.align_companions(self);
            next.index_dead_letter_sources(self);
        }
        next.align_units(self, command.stamp.at);
        *self = next;
        Ok(outcome)
    }

    /// Checks that the cluster's format level allows `command`. Only [`FinalizeUpgrade`] raises
    /// the level beyond [`MIN_LEVEL`](crate::MIN_LEVEL), so brokers can be downgraded until then.
    ///
    /// # Errors
    /// `Precondition` if the level is too low.
    pub fn check_level(&self, command: &Command) -> Result<(), Fault> {
        if self.accepts_level(command.level) {
            return Ok(());
        }
        Err(Fault::precondition(format!(
            "`{}` needs format level {}, and the cluster is at level {}; once all brokers run this \
             version, raise it: danube ctl cluster finalize-upgrade",
            command.change.tag(),
            command.level,
            self.level
        )))
    }
}

/// The result of a successfully applied catalog change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    NamespaceCreated,
    NamespaceDeleted,
    TopicCreated {
        /// The created topic, or its partitions in order.
        created: Vec<TopicRef>,
        /// The dead-letter topic, if it was created too.
        dead_letter: Option<TopicRef>,
    },
    TopicDeleted {
        /// The deleted topics and topic partitions.
        deleted: Vec<TopicRef>,
    },
    /// The consumer is now recorded on the subscription.
    ConsumerAttached {
        /// The subscription's ID within its topic.
        subscription: SubscriptionId,
        /// Whether the subscription was created, updated or left unchanged.
        attachment: Attachment,
    },
    SubscriptionDeleted {
        /// Each partition that had the subscription, with the subscription's ID there.
        deleted: Vec<(TopicRef, SubscriptionId)>,
    },
    /// A subscription's failure policy was set on a topic, or on all its partitions.
    FailurePolicySet {
        /// The affected topic, or its partitions in order.
        topics: Vec<TopicRef>,
    },
    /// A subscription's in-flight limit, order, filter or webhook was set on a topic, or on each
    /// partition that has the subscription.
    DispatchConfigSet {
        /// The affected topic, or the affected partitions in order.
        topics: Vec<TopicRef>,
    },
    /// A namespace's limits were set or cleared as requested.
    NamespacePoliciesSet,
    TemplateSet,
    TemplateDeleted,
    /// A role, binding or token revocation was updated.
    Secured,
    /// Remote storage, write buffer or WAL settings were updated.
    StorageConfigured,
    /// A topic's overrides, intent, partition count or cancelled task trees were updated.
    TopicConfigured {
        /// The affected topic, or its partitions in order.
        topics: Vec<TopicRef>,
        /// Partitions and dead-letter topics that the change created.
        created: Vec<TopicRef>,
    },
    SubscriptionCreated {
        /// The partitions on which the subscription was created.
        topics: Vec<TopicRef>,
    },
    StepsApplied {
        results: Vec<StepResult>,
    },
    LogOpened,
    LogAccepted {
        /// Lowest offset that new messages on existing topics can get.
        first_offset: Offset,
    },
    LogEndRecorded {
        /// The end that the catalog now has for the proposer's log.
        end: u64,
    },
    /// The topic has a new owner or a pending move.
    TopicAssigned {
        topic: TopicRef,
        owner: NodeId,
        epoch: Epoch,
        /// The broker that will own the topic once it is released.
        moving_to: Option<NodeId>,
    },
    /// Broker or cluster state was updated.
    BrokerChanged {
        /// Number of topics whose assignment changed.
        moved: u32,
    },
    IncarnationStarted {
        incarnation: Incarnation,
    },
    /// The schema was added as a new version of its subject, or matched an existing version.
    SchemaRegistered {
        id: SchemaId,
        version: u32,
        /// Whether this change added the schema version, rather than finding an equivalent one.
        is_new: bool,
    },
    SchemaDeleted {
        versions: Vec<u32>,
    },
    CompatibilitySet {
        promise: CompatibilitySettings,
    },
    /// The schema subject or validation policy of a topic, or of its partitions, was set.
    TopicSchemaSet {
        topics: Vec<TopicRef>,
    },
}

impl Outcome {
    /// Returns whether brokers must be notified of this outcome. Other outcomes are read from the
    /// catalog on demand, or matter only to the proposer.
    pub fn needs_notification(&self) -> bool {
        !matches!(
            self,
            Outcome::NamespaceCreated
                | Outcome::NamespaceDeleted
                | Outcome::TemplateSet
                | Outcome::TemplateDeleted
                | Outcome::TopicCreated { .. }
                | Outcome::ConsumerAttached { .. }
                | Outcome::IncarnationStarted { .. }
                | Outcome::LogEndRecorded { .. }
        )
    }
}

/// The effect of [`AttachConsumer`] on the subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Attachment {
    /// The subscription did not exist.
    SubscriptionCreated,
    /// The subscription existed, and the consumer, its key filters or the subscription type
    /// changed.
    Updated,
    /// The consumer was already recorded with the same settings.
    Unchanged,
}
