//! Outlines: summaries of the catalog's ids and topic epochs, which a replicated log stores instead
//! of a full snapshot.
//!
//! Replicas need no full catalog snapshot, because a cluster is never restored from them. A broker
//! that reads a replicated log only checks whether the cluster's catalog was rolled back to a state
//! older than that log, using [`Catalog::is_ahead_of`] and topic epochs.

use super::delta::DELTA_LEVEL;
use super::{compress, unpack};
use crate::{Catalog, Topic};
use danube_core::ids::{Epoch, NodeId, SchemaId, SubscriptionId, TopicId, WallMs};
use danube_core::{Delivery, Fault, TopicName};
use serde::{Deserialize, Serialize};

/// Precedes the compressed [`Outline`], so that it is never taken for a snapshot.
const PREFIX: &str = "outline:";

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Outline {
    next_topic: TopicId,
    next_schema: SchemaId,
    topics: Vec<Row>,
}

/// A topic's name, id, owner, epoch and next subscription id, stored as an array.
#[derive(Serialize, Deserialize)]
struct Row(TopicName, TopicId, NodeId, Epoch, SubscriptionId);

impl Catalog {
    /// Encodes the catalog summary (outline) to store in the log of `node`. Encodes a full snapshot
    /// instead if some broker may be too old to read outlines.
    pub fn encode_outline(&self, node: NodeId) -> Vec<u8> {
        if self.level < DELTA_LEVEL {
            return self.encode();
        }
        let mut topics = Vec::new();
        for (name, topic) in self.topics.iter_from_id(TopicId(0)) {
            let Topic { id, owner, epoch, next_subscription, .. } = *topic;
            // Omit other brokers' topics that have never changed owner: this broker's log cannot
            // contain them.
            if (owner == node || epoch > Epoch(1)) && !topic.is_stateless() {
                topics.push(Row(name.clone(), id, owner, epoch, next_subscription));
            }
        }
        let outline =
            Outline { next_topic: self.next_topic, next_schema: self.next_schema, topics };
        let (packed, _) = compress(&outline).expect("plain data is written to memory");
        format!("{PREFIX}{packed}").into_bytes()
    }

    /// Decodes an outline or a snapshot. The result is good only for comparing ids and epochs.
    ///
    /// # Errors
    /// As [`Catalog::decode`].
    pub fn decode_outline(bytes: &[u8]) -> Result<Catalog, Fault> {
        let Some(packed) = bytes.strip_prefix(PREFIX.as_bytes()) else {
            return Catalog::decode(bytes);
        };
        let damaged = |why: String| Fault::internal(format!("catalog outline is damaged: {why}"));
        let json = unpack(&String::from_utf8_lossy(packed)).map_err(damaged)?;
        let Outline { next_topic, next_schema, topics } =
            serde_json::from_slice(&json).map_err(|error| damaged(error.to_string()))?;
        let mut catalog = Catalog { next_topic, next_schema, ..Catalog::default() };
        for Row(name, id, owner, epoch, next_subscription) in topics {
            if catalog.topic(&name).is_some() || catalog.topic_by_id(id).is_some() {
                return Err(damaged(format!("topic `{name}` is listed twice")));
            }
            let blank = Topic::new(id, WallMs(0), Delivery::Reliable, None, None);
            catalog.topics.insert(name, Topic { owner, epoch, next_subscription, ..blank });
        }
        Ok(catalog)
    }
}
