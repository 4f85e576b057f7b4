//! Reads what child tasks [inherit](danube_wire::task_log::inheritance) from their parent, before
//! the entry that spawns them reaches the actor. The actor may not have the parent's message in
//! memory.

use super::TopicHandle;
use super::sessions::SessionPermit;
use super::settlement::{ClientDisposition, ClientSettlement};
use crate::scan;
use danube_broker_access::shares::{Holder, ReadBudget};
use danube_core::delivery::task_log::TaskLog;
use danube_core::{Fault, Offset, SubscriptionName};
use danube_store::ReadLimit;
use danube_wire::record::Record;
use danube_wire::record::idempotency::KeySeed;
use danube_wire::task_log::StoredStep;
use danube_wire::task_log::inheritance::Parent;
use futures::future::BoxFuture;
use std::collections::BTreeMap;

pub(super) fn any_inherits(settlements: &[ClientSettlement]) -> bool {
    settlements
        .iter()
        .any(|one| matches!(&one.disposition, ClientDisposition::Record(step) if step.inherits()))
}

impl TopicHandle {
    /// Completes the step log entries in `settlements` that spawn tasks, by adding the values that
    /// those tasks inherit from their parent. Returns a permit if one of them is a successor.
    pub(super) fn add_inherited<'a>(
        &'a self,
        subscription: &'a SubscriptionName,
        settlements: &'a mut [ClientSettlement],
    ) -> BoxFuture<'a, Result<Option<SessionPermit>, Fault>> {
        Box::pin(async move {
            let mut by_task: BTreeMap<Offset, Vec<&mut StoredStep>> = BTreeMap::new();
            for settlement in &mut *settlements {
                if let ClientDisposition::Record(step) = &mut settlement.disposition
                    && step.inherits()
                {
                    by_task.entry(settlement.first).or_default().push(step);
                }
            }
            for (task, steps) in by_task {
                // If the task's message is gone, the task has ended, and the actor will refuse its
                // entries.
                let Some(mut parent) = self.read_parent(task).await? else { continue };
                // Only a rewritten log can contain a retry's salts for idempotency keys.
                let log = self.journaled_log(subscription, task).filter(|log| log.is_rewritten);
                if let Some(head) = log.and_then(|log| log.heads().steps) {
                    self.visit_step_log(head, |step| parent.note(&step.entry)).await?;
                }
                for step in steps {
                    step.inherited = Some(parent.pass_on(step));
                }
            }
            self.prepare_successors(subscription, settlements).await
        })
    }

    /// Makes the deferred tasks in a rewritten step log inherit from `task`, which may be a retry
    /// of their original parent.
    pub(super) async fn renew_deferred(
        &self,
        task: Offset,
        log: &mut [StoredStep],
    ) -> Result<(), Fault> {
        if !log.iter().any(StoredStep::defers) {
            return Ok(());
        }
        let Some(mut parent) = self.read_parent(task).await? else { return Ok(()) };
        log.iter().for_each(|step| parent.note(&step.entry));
        for step in log.iter_mut().filter(|step| step.defers()) {
            step.inherited = Some(parent.pass_on(step));
        }
        Ok(())
    }

    pub(crate) fn namespace_budget(&self) -> ReadBudget {
        self.0.deps.access.shares().read_budget(Holder::Namespace(self.0.topic.name.namespace()))
    }

    async fn read_parent(&self, task: Offset) -> Result<Option<Parent>, Fault> {
        let view = self.0.deps.catalog.view();
        let Some((_, topic)) = view.topic_by_id(self.0.topic.id) else { return Ok(None) };
        let seed = KeySeed::new(topic.original_id(), topic.created_at);
        let message = self.read_message(task).await?;
        Ok(message.map(|message| Parent::new(seed.key_of_record(task, &message), task, &message)))
    }

    pub(crate) async fn read_message(&self, task: Offset) -> Result<Option<Record>, Fault> {
        let Some(log) = self.0.log.as_ref().filter(|log| task < log.end()) else { return Ok(None) };
        let limit = ReadLimit { records_max: 1, bytes_max: 1 };
        let batch = scan::read_within(log, task, limit, &self.namespace_budget()).await?;
        let found = batch.records.into_iter().find(|(offset, _)| *offset == task);
        Ok(found.and_then(|(_, stored)| Record::parse(stored).ok()))
    }

    /// Returns the journaled state of the logs of an unfinished task.
    pub(super) fn journaled_log(
        &self,
        subscription: &SubscriptionName,
        task: Offset,
    ) -> Option<TaskLog> {
        let view = self.0.deps.catalog.view();
        let record = view.topic(&self.0.topic.name)?.subscriptions.get(subscription)?;
        self.0
            .log
            .as_ref()?
            .read_subscription(record.id, record.start, |progress| progress.tasks().logs.get(task))
    }
}
