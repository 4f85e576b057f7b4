//! Publishes what a broker has made of other messages, whichever broker serves the topic that takes it.
//!
//! What this leaves to others: rights, which were checked when somebody asked for it, and trying again.
//!
//! Law: only its owner writes to a topic. Where an answer is lost, the copies may be there all the same.

use super::peers;
use crate::schema::Tagged;
use crate::topic::TopicHandle;
use crate::topics::Topics;
use bytes::Bytes;
use danube_catalog::is_audit_topic;
use danube_catalog::settings::Limit;
use danube_core::name::ProducerName;
use danube_core::{Fault, ProducerId, TopicId, TopicName};
use danube_wire::peer::{Copies, Letter, PUBLISH};
use danube_wire::record::Record;

/// Answers once the copies are as safe as their topic promises.
pub(crate) async fn publish(topics: &Topics, copies: Copies) -> Result<(), Fault> {
    let owner = topics.meta.view().topic_by_id(TopicId(copies.topic)).map(|(_, it)| it.owner);
    match owner.filter(|owner| *owner != topics.meta.node()) {
        Some(owner) => peers::call(topics, owner, PUBLISH, copies).await.map(|_: Letter| ()),
        None => take(topics, copies).await,
    }
}

/// The same for a topic of this broker.
pub(super) async fn take(topics: &Topics, copies: Copies) -> Result<(), Fault> {
    let id = TopicId(copies.topic);
    let deleted = || Fault::not_found(format!("topic number {id} was deleted"));
    let handle = topics.get_by_id(id).await?.ok_or_else(deleted)?;
    check_target(&handle.identity().name)?;
    for stored in &copies.records {
        let record = Record::parse(Bytes::clone(stored));
        let record = record.map_err(|error| Fault::invalid(error.to_string()))?;
        if copies.is_edited {
            check(topics, &handle, &record)?;
        }
    }
    let Some(name) = copies.producer else { return handle.append_copies(copies.records).await };
    let (producer, name) = (ProducerId::derive(id, &name), ProducerName::parse(&name)?);
    handle.publish(topics, producer, name, &copies.records).await.map(drop)
}

/// Refuses an audit log as the target of copies. Earlier versions could store one as a dead-letter topic.
pub(crate) fn check_target(name: &TopicName) -> Result<(), Fault> {
    if is_audit_topic(name) {
        return Err(Fault::precondition(format!(
            "`{name}` is an audit log and takes no dead letters or replays; name another topic"
        )));
    }
    Ok(())
}

/// Checks a payload that is new to the topic against its schema and size limit.
fn check(topics: &Topics, handle: &TopicHandle, record: &Record) -> Result<(), Fault> {
    let (schema_id, schema_version) = (record.schema_id(), record.schema_version());
    let payload = &record.payload();
    handle.gate().check(topics, Tagged { schema_id, schema_version, payload })?;
    let len_max = handle.limit(Limit::MaxMessageSize);
    if len_max > 0 && payload.len() > len_max as usize {
        return Err(Fault::invalid(format!(
            "its payload has {} bytes; topic `{}` takes at most {len_max}",
            payload.len(),
            handle.identity().name
        )));
    }
    Ok(())
}
