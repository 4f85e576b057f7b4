//! The parts of the operations' JSON results that the pages use.

mod access;
mod cluster;
mod exports;
mod messages;
mod monitoring;
mod overview;
mod plan;
mod schemas;
mod task_logs;
mod tasks;
mod topics;

pub(crate) use access::{Binding, Identity, Role};
pub(crate) use cluster::{
    Backups, BrokerAddresses, Cluster, ClusterReplication, LoadDistribution, LogCopy,
    MemberStatusRow, Moves, ReplicaHost, ReplicatedLog, TopicReplication,
};
pub(crate) use exports::{EdgeStatus, ExporterProcess, LakehouseStatus, MqttStatus};
pub(crate) use messages::{
    DeadLetterEntry, Message, PartitionSeekPreview, ReplayPreview, SeekPreview,
};
#[cfg(test)]
pub(crate) use monitoring::Point;
pub(crate) use monitoring::{Connection, ConnectionList, LogLine, Series};
pub(crate) use overview::{AttentionItem, BrokerOverview, Depth, TopicRow, TopicStats};
pub(crate) use plan::{Field, Plan, PlanItem};
pub(crate) use schemas::{ListedVersion, Subject, Version};
pub(crate) use task_logs::{
    DeferredTask, StepValue, TaskChildren, TaskOutcome, TaskOutput, TaskResult, TaskStep,
};
pub(crate) use tasks::{
    QueueDepth, Schedules, Task, TaskAttempt, TaskDetails, TaskEvent, TaskSpan, Tasks,
};
pub(crate) use topics::{
    Consumer, FailingMessage, Limits, Partition, Setting, Subscription, SubscriptionExplanation,
    Topic, TopicExplanation,
};
