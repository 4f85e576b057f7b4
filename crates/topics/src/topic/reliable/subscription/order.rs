//! Applies a subscription's order, which follows from its type, its own settings and its topic's.

use super::{ReliableSubscription, Turn};
use crate::topic::TopicIdentity;
use danube_catalog::{DeclaredOrder, Order};
use danube_core::delivery::{EngineEvent, WaitReason};
use danube_core::{Offset, SubscriptionType};
use std::time::Duration;
use tokio_util::task::AbortOnDropHandle;

/// The pause before a failed exemption from an audit log's order is tried again.
const EXEMPTION_RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct OrderSettings {
    declared: DeclaredOrder,
    /// Whether each delivery waits until the acks before it are journaled. After a crash, only the
    /// last message is then repeated. A stream cannot stop doing so, so this is never reset.
    pub(super) awaits_acks: bool,
    /// As in the catalog's record.
    pub(super) may_have_workflows: bool,
    /// The task that exempts the subscription from its audit log's order.
    exemption: Option<AbortOnDropHandle<()>>,
}

impl OrderSettings {
    pub(super) fn new(topic: &TopicIdentity, record: &danube_catalog::Subscription) -> Self {
        let mut settings = OrderSettings {
            declared: record.declared_order(),
            awaits_acks: false,
            may_have_workflows: record.may_have_workflows,
            exemption: None,
        };
        settings.awaits_acks = settings.resolve(topic, record.kind).is_ordered;
        settings
    }

    pub(super) fn resolve(&self, topic: &TopicIdentity, kind: SubscriptionType) -> Order {
        topic.settings.load().order.of_subscription(kind, self.declared)
    }
}

impl ReliableSubscription {
    pub(super) fn set_declared_order(&mut self, turn: &mut Turn<'_>, declared: DeclaredOrder) {
        if std::mem::replace(&mut self.order.declared, declared) != declared {
            self.apply_queue_policy(turn);
        }
    }

    /// Has the subscription exempted from its audit log's order if a workflow from before the
    /// upgrade waits. Its worker may have attached before that, and so not have asked.
    pub(in crate::topic::reliable) fn exempt_waiting_workflows(&mut self, turn: &Turn<'_>) {
        if !self.order.may_have_workflows || self.order.exemption.is_some() {
            return;
        }
        let tasks = self.engine.progress().tasks();
        if !tasks.logs.iter().any(|(task, _)| tasks.parked(task).is_some()) {
            return;
        }
        let catalog = turn.catalog.clone();
        let topic = turn.topic.name.clone();
        let name = self.name.clone();
        let task = tokio::spawn(async move {
            loop {
                let exemption = catalog.view().exemption_for_workflows(&topic, &name);
                let Some(exemption) = exemption else { return };
                let Err(fault) = catalog.commit(exemption).await else { return };
                tracing::debug!(%topic, %fault, "cannot exempt a subscription with workflows yet");
                tokio::time::sleep(EXEMPTION_RETRY_DELAY).await;
            }
        });
        self.order.exemption = Some(AbortOnDropHandle::new(task));
    }

    /// Tells the engine and the streams if the subscription's order has changed.
    pub(super) fn apply_order(&mut self, turn: &mut Turn<'_>) {
        let Order { is_ordered, is_audit_log } = self.order.resolve(turn.topic, self.kind);
        let config = self.engine.config();
        if is_ordered == config.is_ordered && is_audit_log == config.is_audit_log {
            return;
        }
        let mut events = self.withdraw_all();
        events.push(EngineEvent::OrderChanged { is_ordered });
        events.push(EngineEvent::AuditLogChanged { is_audit_log });
        self.streams.values().for_each(|queue| queue.set_ordered(is_ordered));
        self.order.awaits_acks |= is_ordered;
        self.reorders = false;
        self.step_all(turn, events);
    }

    /// Describes `reason`, and why later messages wait for a delivery to end.
    pub(super) fn explain_wait(&self, reason: &WaitReason) -> String {
        let awaits_ack = matches!(reason, WaitReason::AwaitingAck { .. });
        let awaits_worker = awaits_ack
            || matches!(reason, WaitReason::ConsumersFull | WaitReason::KeyLimited { .. });
        if awaits_worker && let Some((offset, status)) = self.awaited_status() {
            return format!("{reason}. The worker of offset {offset} reports: {status}");
        }
        if awaits_ack && self.engine.audit_log_awaits_ack() {
            return format!(
                "{reason}. An audit log sends the next message after that ack. A consumer that \
                 acks in batches needs the type `exclusive`, or with an upstream client \
                 `create-subscription --no-ordered`"
            );
        }
        reason.to_string()
    }

    /// Returns the oldest running task that holds others back and has a status, with that status.
    fn awaited_status(&self) -> Option<(Offset, String)> {
        let tasks = self.engine.progress().tasks();
        tasks.leases.keys().filter(|offset| self.engine.is_awaited(**offset)).find_map(|offset| {
            let status = tasks.saved.get(offset)?.status;
            (!status.is_empty()).then(|| (*offset, status.replace(char::is_control, " ")))
        })
    }
}
