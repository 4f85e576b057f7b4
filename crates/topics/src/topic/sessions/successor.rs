//! Validates the step log entry with which a worker continues its task as a new one, its
//! *successor*, before the entry reaches the actor. Also copies in what the successor inherits,
//! because the task's message may be deleted before the successor is published.

use super::mark::SessionPermit;
use crate::topic::settlement::{ClientDisposition, ClientSettlement};
use crate::topic::{TopicHandle, refuse};
use danube_core::delivery::task_log::RefusalKind;
use danube_core::task::TaskId;
use danube_core::task::attribute::DEDUP_KEY;
use danube_core::{Fault, FaultKind, Offset, SubscriptionName, TopicName};
use danube_wire::proto::stream;
use danube_wire::session::complete_successor;
use danube_wire::task_log::StoredStep;
use danube_wire::unary::Message;
use std::collections::BTreeSet;

impl TopicHandle {
    /// Fills in what each successor task requested in `settlements` inherits, or replaces its
    /// settlement with a refusal. Returns the permit under which to journal them, if there are any.
    pub(in crate::topic) async fn prepare_successors(
        &self,
        subscription: &SubscriptionName,
        settlements: &mut [ClientSettlement],
    ) -> Result<Option<SessionPermit>, Fault> {
        let mut permit = None;
        let acks = settlements.iter().filter(|one| one.disposition == ClientDisposition::ACK);
        let mut acked: BTreeSet<_> = acks
            .flat_map(|ack| (ack.first.0..ack.end.0).map(|task| (Offset(task), ack.attempt)))
            .collect();
        for settlement in settlements {
            let task = settlement.first;
            let ClientDisposition::Record(step) = &mut settlement.disposition else { continue };
            if !step.is_successor {
                continue;
            }
            let is_acked = acked.remove(&(task, settlement.attempt));
            let prepared = async {
                self.check_entry(subscription, step, is_acked)?;
                self.complete_entry(task, step).await
            };
            match prepared.await {
                Err(fault) if fault.kind == FaultKind::Precondition => {
                    let message = format!("the task cannot continue: {}", fault.message);
                    settlement.disposition = refuse(RefusalKind::Invalid, message);
                }
                prepared => permit = prepared?.or(permit),
            }
        }
        Ok(permit)
    }

    fn check_entry(
        &self,
        subscription: &SubscriptionName,
        step: &StoredStep,
        is_acked: bool,
    ) -> Result<(), Fault> {
        let queue = self.0.topic.name.base();
        let why = if !is_acked {
            "record one successor together with an ack that has no result".to_owned()
        } else if !TopicName::parse(&step.entry.topic).is_ok_and(|target| target.base() == queue) {
            format!("its successor must go to its own queue `{queue}`")
        } else if subscription.is_export() {
            format!("`{subscription}` is the name of an exporter's subscription")
        } else {
            return Ok(());
        };
        Err(Fault::precondition(why))
    }

    async fn complete_entry(
        &self,
        task: Offset,
        step: &mut StoredStep,
    ) -> Result<Option<SessionPermit>, Fault> {
        // If the task's message is gone, the task has ended, and the actor will refuse its entries.
        let Some(record) = self.read_message(task).await? else { return Ok(None) };
        if record.attribute(DEDUP_KEY).is_some() {
            return Err(Fault::precondition(
                "it has a deduplication key, and a duplicate could run beside its successor; give \
                 it a name instead",
            ));
        }
        let permit = self.allow_sessions().await?;
        let id = TaskId { topic: self.0.topic.name.clone(), offset: task };
        let inherited = step.inherited.take();
        for encoded in &mut step.messages {
            let mut message = stream::Message::decode(encoded.clone())
                .map_err(|error| Fault::internal(error.to_string()))?;
            complete_successor(&mut message, &id, &record);
            if let Some(inherited) = &inherited {
                inherited.add_to(0, &mut message);
            }
            *encoded = message.encode_to_vec().into();
        }
        // A seek discards a task's step log but keeps its deferred tasks, so collect those for the
        // successor.
        let mut detached = Vec::new();
        if let Some((log, (_, runner))) = self.0.log.as_ref().zip(self.runner()) {
            log.visit_subscriptions(|id, progress| {
                let tasks = progress.tasks();
                if id == runner && tasks.outcome_scope().lowest_seek.is_some() {
                    let armed = tasks.logs.deferrals.armed_in(task, task.next());
                    detached.extend(armed.map(|(_, one)| one.spawn).filter(|one| one.is_detached));
                }
            });
        }
        for spawn in detached {
            step.detached.push(self.read_entry(spawn.head()).await?);
        }
        Ok(Some(permit))
    }
}
