//! Finds the deferred tasks that a new step log entry withdraws, before it reaches the actor. The
//! entry names earlier entries, and the actor knows only their digests.

use super::TopicHandle;
use super::log_entries::of_step;
use super::settlement::{ClientDisposition, ClientSettlement};
use danube_core::delivery::task_log::{LogRefusal, RefusalKind};
use danube_core::task::KeyHash;
use danube_core::{Fault, Offset, SubscriptionName};
use danube_wire::task_log::StoredStep;
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};

fn withdraws(settlement: &ClientSettlement) -> bool {
    let disposition = &settlement.disposition;
    matches!(disposition, ClientDisposition::Record(step) if !step.entry.withdraws.is_empty())
}

pub(super) fn any_withdraws(settlements: &[ClientSettlement]) -> bool {
    settlements.iter().any(withdraws)
}

/// The deferrals in one task's step log.
#[derive(Default)]
struct NamedDeferrals {
    digests: BTreeMap<String, BTreeSet<KeyHash>>,
    /// The index of the first entry that was not seen.
    next_index: u32,
}

impl NamedDeferrals {
    fn add(&mut self, step: &StoredStep) {
        if let Some(terms) = step.deferral() {
            self.digests.entry(step.entry.name.clone()).or_default().insert(terms.digest);
        }
    }

    /// Gives the task's new entry `step` the digests of the deferrals that it withdraws.
    fn complete(&mut self, step: &mut StoredStep) -> Result<(), LogRefusal> {
        let is_next = step.entry.index <= self.next_index;
        if step.entry.index == self.next_index {
            self.next_index += 1;
            self.add(step);
        }
        if step.entry.withdraws.is_empty() {
            return Ok(());
        }
        if !is_next {
            let why =
                "it withdraws deferred tasks, so it must wait until earlier entries are stored";
            return Err(LogRefusal::new(RefusalKind::Busy, why));
        }
        let mut withdrawn = BTreeSet::<KeyHash>::new();
        for name in &step.entry.withdraws {
            withdrawn.extend(self.digests.get(name).ok_or_else(|| {
                let why = format!("it withdraws {name:?}, but no such entry defers a task");
                LogRefusal::new(RefusalKind::Invalid, why)
            })?);
        }
        step.withdrawn_digests = withdrawn.into_iter().map(|digest| digest.0.to_vec()).collect();
        Ok(())
    }
}

impl TopicHandle {
    /// Completes the entries in `settlements` that withdraw deferred tasks, or replaces them with
    /// refusals.
    pub(super) fn add_withdrawn<'a>(
        &'a self,
        subscription: &'a SubscriptionName,
        settlements: &'a mut [ClientSettlement],
    ) -> BoxFuture<'a, Result<(), Fault>> {
        Box::pin(async move {
            let tasks = settlements.iter().filter(|one| withdraws(one)).map(|one| one.first);
            for task in BTreeSet::from_iter(tasks) {
                let mut deferrals = self.named_deferrals(subscription, task).await?;
                for settlement in settlements.iter_mut().filter(|one| one.first == task) {
                    if let ClientDisposition::Record(step) = &mut settlement.disposition
                        && let Err(refusal) = deferrals.complete(step)
                    {
                        let refusal = of_step(&step.entry.name, refusal);
                        settlement.disposition = ClientDisposition::Refuse(Box::new(refusal));
                    }
                }
            }
            Ok(())
        })
    }

    async fn named_deferrals(
        &self,
        subscription: &SubscriptionName,
        task: Offset,
    ) -> Result<NamedDeferrals, Fault> {
        let log = self.journaled_log(subscription, task).unwrap_or_default();
        let next_index = log.counts.recorded;
        let mut deferrals = NamedDeferrals { next_index, ..NamedDeferrals::default() };
        if let Some(head) = log.heads().steps {
            self.visit_step_log(head, |step| deferrals.add(step)).await?;
        }
        Ok(deferrals)
    }
}
