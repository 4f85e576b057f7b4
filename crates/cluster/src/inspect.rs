//! Fetches a topic's offsets and usage from its owner, for calls that span several topics and so
//! cannot be forwarded whole.
//!
//! If the owner is unreachable the lookup fails, because the local log is not authoritative for
//! another broker's topic.

use crate::client::Peers;
use danube_broker_node::CatalogClient;
use danube_broker_topics::{Topics, owner_down, scan};
use danube_core::{Delivery, Fault, Offset, Position, TopicName};
use danube_wire::peer::{InspectRequest, InspectResponse};
use std::sync::Arc;

/// Looks up offsets and usage of a topic at the broker that owns it.
pub struct Inspector {
    pub catalog: CatalogClient,
    pub topics: Arc<Topics>,
    pub peers: Arc<Peers>,
}

impl Inspector {
    /// Resolves `position` to an offset within the topic's retained range. Without a position,
    /// returns the offset at which new subscriptions start.
    pub async fn offset(
        &self,
        name: &TopicName,
        position: Option<Position>,
    ) -> Result<Offset, Fault> {
        let position = position.map(|position| position.to_string());
        let request = InspectRequest { topic: name.to_string(), position, with_clients: false };
        Ok(Offset(self.inspect_at_owner(name, request).await?.offset))
    }

    /// Returns the topic's message and producer counts, and each subscription's backlog and
    /// consumer count.
    pub async fn usage(&self, name: &TopicName) -> Result<InspectResponse, Fault> {
        self.inspect_at_owner(
            name,
            InspectRequest { topic: name.to_string(), position: None, with_clients: true },
        )
        .await
    }

    async fn inspect_at_owner(
        &self,
        name: &TopicName,
        request: InspectRequest,
    ) -> Result<InspectResponse, Fault> {
        let owner = self.catalog.view().topic(name).map(|topic| topic.owner);
        match owner.filter(|owner| *owner != self.catalog.node()) {
            Some(owner) => {
                let response = self
                    .peers
                    .call(owner, |mut peer| async move { peer.inspect(request).await })
                    .await;
                response.map_err(|fault| {
                    owner_down(&self.catalog.view(), name).unwrap_or_else(|| {
                        Fault::retry(format!("topic `{name}`: {}; try again", fault.message))
                            .because(fault.reason)
                    })
                })
            }
            None => self.inspect_local(request).await,
        }
    }

    /// Handles an inspect request for a topic that this broker owns.
    pub(crate) async fn inspect_local(
        &self,
        request: InspectRequest,
    ) -> Result<InspectResponse, Fault> {
        let name = TopicName::parse(&request.topic)?;
        self.catalog.catch_up_if_missing(&name).await;
        let view = self.catalog.view();
        let mut response = InspectResponse::default();
        let topic = view
            .topic(&name)
            .ok_or_else(|| Fault::not_found(format!("topic `{name}` not found")))?;
        if topic.delivery == Delivery::Reliable {
            let log = self.topics.log_of(&name, topic)?;
            let offset = match request.position.as_deref().map(Position::parse).transpose()? {
                Some(position) => scan::locate(&log, position).await?,
                None => self.topics.start(&name).unwrap_or_default(),
            };
            let bounds = log.bounds();
            response.offset = offset.clamp(bounds.start, bounds.next).0;
            response.messages = log.count();
        }
        if request.with_clients {
            let found = self.topics.describe(&name).await?;
            response.producers = found.producers as u64;
            for subscription in found.subscriptions {
                let connected =
                    subscription.consumers.iter().filter(|consumer| consumer.connected).count();
                response.backlog.insert(subscription.name.to_string(), subscription.backlog);
                response.consumers.insert(subscription.name.to_string(), connected as u64);
            }
        }
        Ok(response)
    }
}
