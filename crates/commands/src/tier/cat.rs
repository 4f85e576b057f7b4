//! `danube tier cat`: prints a topic's messages from an object store as JSON lines.

use super::copy::{Backup, Source};
use crate::failure::Failure;
use crate::output;
use danube_catalog::Catalog;
use danube_core::TopicName;
use danube_ops::args::topic_name;
use danube_ops::view::payload;
use danube_store::{ReadBatch, ReadError, ReadLimit, TopicLog};
use danube_wire::record::Record;
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::mpsc::sync_channel;

/// Size limit of one read from the log.
const LIMIT: ReadLimit = ReadLimit { records_max: 1000, bytes_max: 1 << 20 };

#[derive(Debug, clap::Args)]
pub(super) struct Cat {
    #[command(flatten)]
    source: Source,
    /// The topic
    #[arg(value_name = "TOPIC")]
    topic: String,
}

impl Cat {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let topic = topic_name(&self.topic)?;
        if let Some(backup) = self.source.backup().await? {
            return self.print_from_backup(&backup, &topic).await;
        }
        let copy = self.source.take().await?;
        let partitions = copy.catalog.partitions(&topic);
        if partitions.is_empty() {
            return Err(Failure::refused(format!("there is no topic `{topic}` in that log")));
        }
        let store = copy.open()?;
        let is_spread = copy.catalog.partition_owners(&topic).len() > 1;
        for name in partitions {
            let Some(entry) = copy.catalog.topic(&name) else { continue };
            if is_spread && !store.has_topic(entry.id) {
                eprint_line!(
                    "warning: this log has no messages of `{name}`, which broker {} owns",
                    entry.owner
                );
            }
            print(&name, &store.topic(entry.id, entry.epoch))?;
        }
        Ok(())
    }

    /// Prints each partition from the log of its owner.
    async fn print_from_backup(&self, backup: &Backup, topic: &TopicName) -> Result<(), Failure> {
        let catalog = Catalog::decode(&backup.manifest.catalog_snapshot)
            .map_err(|fault| Failure::refused(fault.to_string()))?;
        let names = catalog.partitions(topic);
        let partitions: Vec<_> =
            names.iter().filter_map(|name| Some((name, catalog.topic(name)?))).collect();
        if partitions.is_empty() {
            let number = backup.manifest.number;
            return Err(Failure::refused(format!(
                "there is no topic `{topic}` in backup {number}"
            )));
        }
        let owners: BTreeSet<_> = partitions.iter().map(|(_, entry)| entry.owner).collect();
        for owner in backup.manifest.brokers.iter().filter(|broker| owners.contains(broker)) {
            let copy = self.source.take_from_backup(backup, *owner).await?;
            let store = copy.open()?;
            for (name, entry) in partitions.iter().filter(|(_, entry)| entry.owner == *owner) {
                print(name, &store.topic(entry.id, entry.epoch))?;
            }
        }
        Ok(())
    }
}

fn print(topic: &TopicName, log: &TopicLog) -> Result<(), Failure> {
    let mut next = log.bounds().start;
    let end = log.bounds().next;
    while next < end {
        let (tx, rx) = sync_channel::<Result<ReadBatch, ReadError>>(1);
        log.read(next, LIMIT, move |read| drop(tx.send(read)));
        let read = rx.recv().map_err(|_| Failure::refused("a log read never completed"))?;
        let read = read.map_err(|error| Failure::refused(error.to_string()))?;
        for (offset, bytes) in &read.records {
            let record = Record::parse(bytes.clone()).map_err(|error| {
                Failure::refused(format!("offset {offset} of {topic} cannot be read: {error}"))
            })?;
            let (payload, encoding) = payload(&record.payload());
            let line = json!({
                "topic": topic, "offset": offset, "publish_time": record.publish_time(),
                "producer_name": record.producer_name(), "routing_key": record.routing_key(),
                "payload": payload, "encoding": encoding,
            });
            output::line(line.to_string())?;
        }
        next = read.next;
    }
    Ok(())
}
