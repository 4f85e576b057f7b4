//! Reports on the copies of a topic, and waits for them when the topic becomes replicated.

use crate::deps::AdminDeps;
use danube_broker_access::guard::Caller;
use danube_broker_access::shares::Holder;
use danube_broker_api::replication_report::log;
use danube_catalog::Catalog;
use danube_core::intent::Persistence;
use danube_core::{Fault, NodeId, TopicName};
use danube_wire::peer::ReadPartition;
use danube_wire::proto::control;
use futures::TryStreamExt;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// How long a change of persistence waits for the copies. It is below the timeout of `ctl`.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) async fn describe(
    deps: &AdminDeps,
    caller: Caller,
    request: control::DescribeTopicReplicationRequest,
) -> Result<control::TopicReplication, Fault> {
    let name = TopicName::parse(&request.name)?;
    let partitions = deps.catalog.partitions(&name)?;
    let view = deps.catalog.view();
    let topic = partitions.first().and_then(|first| view.topic(first));
    let topic = topic.ok_or_else(|| Fault::not_found(format!("topic `{name}` was deleted")))?;
    let owners = if view.is_replicated(&name, topic) {
        view.partition_owners(&name)
    } else {
        BTreeSet::new()
    };
    let reports = deps.status.health.replication_reports(&owners).await;
    let redundancy = |owner: &NodeId| reports.redundancy(&view, *owner);
    let weakest = owners.iter().map(redundancy).min();
    let may_see_details = caller.may_manage_cluster(&deps.access, &view);
    Ok(control::TopicReplication {
        survives: match (weakest, topic.persistence()) {
            (_, Persistence::None) => "nothing: the topic is NonReliable".to_owned(),
            (Some(weakest), level) => weakest.topic_survives(level),
            (None, level) => level.survives(topic.wal_sync_mode()),
        },
        warning: view.replication_warning(&name, topic),
        logs: owners
            .iter()
            .map(|owner| {
                log(&view, *owner, reports.get(*owner), redundancy(owner), may_see_details)
            })
            .collect(),
    })
}

/// Returns the [warning](Catalog::replication_warning) of a plain or partitioned topic.
pub(super) fn warning(view: &Catalog, name: &TopicName) -> Option<String> {
    view.replication_warning(name, view.topic(view.partitions(name).first()?)?)
}

/// Waits for a topic's messages to be replicated, before and after its persistence is set.
pub(super) struct ReplicationWait {
    /// `None` if the new persistence does not rely on replication.
    deadline: Option<Instant>,
}

impl ReplicationWait {
    /// Waits for the history of a topic that is about to become replicated. Otherwise the topic
    /// would refuse publishes during the upload, and could fail over without that history.
    ///
    /// # Errors
    /// `Precondition` if the history is not replicated in time, or the error of reading it.
    pub(super) async fn begin(
        deps: &AdminDeps,
        name: &TopicName,
        level: Option<Persistence>,
    ) -> Result<ReplicationWait, Fault> {
        let view = deps.catalog.view();
        let is_needed = view.replicates() && level.is_some_and(Persistence::needs_object_store);
        let wait =
            ReplicationWait { deadline: is_needed.then(|| Instant::now() + REPLICATION_TIMEOUT) };
        let topic = view.partitions(name).first().and_then(|first| view.topic(first));
        if !is_needed || topic.is_none_or(|topic| topic.persistence() != Persistence::Wal) {
            return Ok(wait);
        }
        // A damaged topic fails this read. Replicating it would stop the upload of its whole log.
        let first = ReadPartition { records_max: 1, bytes_max: 1, start: None };
        let budget = deps.access.shares().read_budget(Holder::Namespace(name.namespace()));
        let memory = budget.reserve().await?;
        let mut reads = deps.partitions.read_each(name, first)?;
        while reads.try_next().await?.is_some() {}
        drop(memory);
        if let Some(owner) = wait.lagging_owner(deps, name).await {
            return Err(Fault::precondition(format!(
                "broker {owner} has not finished replicating its log, so nothing was changed; run \
                 the command again once danube ctl cluster status shows its copies in sync"
            )));
        }
        Ok(wait)
    }

    /// Waits until the messages from before the change of settings are replicated. Returns an
    /// explanation if that takes too long.
    pub(super) async fn finish(self, deps: &AdminDeps, name: &TopicName) -> Option<String> {
        let owner = self.lagging_owner(deps, name).await?;
        Some(format!(
            "the settings were changed, but broker {owner} has not yet replicated all messages of \
             the topic; it continues in the background, see danube ctl topics describe {name}"
        ))
    }

    async fn lagging_owner(&self, deps: &AdminDeps, name: &TopicName) -> Option<NodeId> {
        let deadline = self.deadline?;
        let owners = deps.catalog.view().partition_owners(name);
        deps.status.health.wait_for_uploads(&owners, deadline).await.err()
    }
}
