//! Settles pulled messages by their receipts.

use super::Topics;
use crate::Few;
use crate::topic::{ClientDisposition, ClientSettlement, SettlementOutcome};
use danube_catalog::Catalog;
use danube_core::delivery::LeaseReceipt;
use danube_core::{Delivery, Fault, Offset, SubscriptionName, TopicId, TopicName};

/// The topic and the subscription that have issued a receipt.
#[derive(Clone)]
pub struct LeaseIssuer {
    pub topic: TopicName,
    id: TopicId,
    pub subscription: SubscriptionName,
}

impl LeaseIssuer {
    /// Returns `None` once the receipt's topic or subscription has been deleted, even if its name
    /// is in use again.
    pub fn of(view: &Catalog, receipt: LeaseReceipt) -> Option<LeaseIssuer> {
        let (name, topic) = view.topic_by_id(receipt.topic)?;
        let (subscription, _) =
            topic.subscriptions.iter().find(|(_, record)| record.id == receipt.subscription)?;
        (topic.delivery == Delivery::Reliable).then(|| LeaseIssuer {
            topic: name.clone(),
            id: topic.id,
            subscription: subscription.clone(),
        })
    }
}

impl Topics {
    /// Applies one disposition to each lease of `issuer`, in order, and returns their outcomes.
    /// Returns `None` if the topic or the subscription has been deleted meanwhile.
    ///
    /// # Errors
    /// Fails if this broker does not serve the topic, or cannot record the settlements.
    pub async fn settle_leases(
        &self,
        issuer: LeaseIssuer,
        leases: Vec<(LeaseReceipt, ClientDisposition)>,
    ) -> Result<Option<Few<SettlementOutcome>>, Fault> {
        let Some(topic) = self.get_by_id(issuer.id).await? else { return Ok(None) };
        // Loading the topic can take long enough for the subscription to be replaced.
        if let Some((receipt, _)) = leases.first()
            && LeaseIssuer::of(&self.deps.catalog.view(), *receipt).is_none()
        {
            return Ok(None);
        }
        let settlement = |(receipt, disposition): (LeaseReceipt, _)| {
            // The last offset has no end, and so would be an empty range instead of a stale one.
            let offset = receipt.offset.min(Offset(u64::MAX - 1));
            let attempt = Some(receipt.attempt_id());
            ClientSettlement { attempt, ..ClientSettlement::of(offset, disposition) }
        };
        let settlements = leases.into_iter().map(settlement).collect();
        topic.settle(issuer.subscription, settlements).await.map(Some)
    }
}
