//! Publishes copies of messages, such as dead letters and replays, and forwards them if another
//! broker owns the target topic.
//!
//! The caller handles authorization and retries. After an error the copies may still have been
//! written.

use super::Topics;
use crate::topic::TopicHandle;
use crate::topic::check_target;
use bytes::Bytes;
use danube_broker_registry::TaggedPayload;
use danube_catalog::settings::Limit;
use danube_core::name::ProducerName;
use danube_core::{Fault, ProducerId, TopicId};
use danube_wire::peer::Copies;
use danube_wire::record::Record;

/// Checks a payload that is new to the topic against its schema and size limit.
fn check(handle: &TopicHandle, record: &Record) -> Result<(), Fault> {
    let (schema_id, schema_version) = (record.schema_id(), record.schema_version());
    let payload = &record.payload();
    handle.check_schema(TaggedPayload { schema_id, schema_version, payload })?;
    let len_max = handle.limit(Limit::MaxMessageSize);
    if len_max > 0 && payload.len() > len_max as usize {
        return Err(Fault::invalid(format!(
            "its payload has {} bytes; topic `{}` accepts at most {len_max}",
            payload.len(),
            handle.identity().name
        )));
    }
    Ok(())
}

impl Topics {
    /// Publishes copies through the target topic's owner. Returns once they are as durable as that
    /// topic promises.
    pub async fn publish_copies(&self, copies: Copies) -> Result<(), Fault> {
        let owner = self
            .deps
            .catalog
            .view()
            .topic_by_id(TopicId(copies.topic))
            .map(|(_, topic)| topic.owner);
        match (owner.filter(|owner| *owner != self.deps.catalog.node()), &self.remote) {
            (Some(owner), Some(remote)) => remote.publish(owner, copies).await,
            (Some(owner), None) => {
                Err(Fault::retry(format!("the address of broker {owner} is unknown")))
            }
            (None, _) => self.publish_local_copies(copies).await,
        }
    }

    /// Publishes copies of messages to a topic that this broker owns.
    pub async fn publish_local_copies(&self, copies: Copies) -> Result<(), Fault> {
        let id = TopicId(copies.topic);
        let deleted = || Fault::not_found(format!("topic number {id} was deleted"));
        let handle = self.get_by_id(id).await?.ok_or_else(deleted)?;
        if danube_catalog::is_history_topic(&handle.identity().name) && copies.producer.is_none() {
            // A former owner's unreplicated results are void, because their acks were lost with them.
            return Ok(());
        }
        check_target(&handle.identity().name)?;
        for stored in &copies.records {
            let record = Record::parse(Bytes::clone(stored));
            let record = record.map_err(|error| Fault::invalid(error.to_string()))?;
            if copies.is_edited {
                check(&handle, &record)?;
            }
        }
        let Some(name) = copies.producer else { return handle.append_copies(copies).await };
        let (producer, name) = (ProducerId::derive(id, &name), ProducerName::parse(&name)?);
        handle.publish(producer, name, &copies.records).await.map(drop)
    }
}
