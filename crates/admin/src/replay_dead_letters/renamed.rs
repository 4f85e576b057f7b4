//! Maps dead letters to their queue after that queue was restored under another name.

use danube_catalog::Catalog;
use danube_core::task::TaskId;
use danube_core::{Offset, TopicName};
use danube_wire::record::header::{ORIGINAL_TOPIC, ORIGINAL_TOPIC_OFFSET, REPLAYED_AS};
use danube_wire::record::{Record, encode_trusted};

/// The partitions of a restored queue, which the dead letters in `dlq` may still refer to by their
/// former names.
pub(super) struct RenamedQueue {
    dlq: TopicName,
    partitions: Vec<TopicName>,
}

fn owns(partition: &TopicName, dlq: &TopicName) -> bool {
    partition.base().dead_letter().is_ok_and(|own| own == *dlq)
}

impl RenamedQueue {
    /// Finds the restored partitions of the queue `origin`, or by default of the queue that owns
    /// `dlq`.
    pub(super) fn find(
        view: &Catalog,
        origin: Option<&TopicName>,
        dlq: &TopicName,
    ) -> RenamedQueue {
        let namespace = origin.unwrap_or(dlq).namespace();
        let partitions = view
            .topics_in(&namespace)
            .filter(|(_, topic)| topic.restored_from.is_some())
            .map(|(name, _)| name.clone())
            .filter(|name| origin.map_or_else(|| owns(name, dlq), |origin| name.base() == *origin))
            .collect();
        RenamedQueue { dlq: dlq.clone(), partitions }
    }

    /// Returns a copy of a dead letter with its task ids rewritten to the queue's current name, or
    /// `None` if they do not use a former name.
    pub(super) fn update(&self, view: &Catalog, record: &Record) -> Option<Record> {
        if self.partitions.is_empty() {
            return None;
        }
        let topic = record.attribute(ORIGINAL_TOPIC)?;
        let offset = record.attribute(ORIGINAL_TOPIC_OFFSET)?;
        let origin = self.present_id(view, &format!("{topic}@{offset}"))?;
        let mut message = record.to_message(&self.dlq, "", Offset(0), None);
        message.attributes.insert(ORIGINAL_TOPIC.to_owned(), origin.topic.to_string());
        if let Some(retry) = record.attribute(REPLAYED_AS).and_then(|id| self.present_id(view, id))
        {
            message.attributes.insert(REPLAYED_AS.to_owned(), retry.to_string());
        }
        Record::parse(encode_trusted(record.producer_id(), &message)).ok()
    }

    fn present_id(&self, view: &Catalog, former: &str) -> Option<TaskId> {
        let former: TaskId = former.parse().ok()?;
        let had_id =
            |name: &&TopicName| view.topic(name).is_some_and(|topic| topic.had_id(&former));
        let partition = self.partitions.iter().find(had_id)?;
        // If several queues share the dead-letter topic, the restored queue takes over the original
        // queue's dead letters only if the original was deleted.
        (owns(partition, &self.dlq) || view.is_of_deleted_queue(&former))
            .then(|| TaskId { topic: partition.clone(), offset: former.offset })
    }
}
