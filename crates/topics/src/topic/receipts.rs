//! Appends copies of messages to a topic, skipping the dead letters that it has already stored. See
//! [`danube_core::receipts`].

use super::publish::append_fault;
use super::{TopicHandle, TopicIdentity};
use bytes::Bytes;
use danube_broker_telemetry::Clock;
use danube_core::delivery::ProgressRecord;
use danube_core::ids::{FNV_OFFSET_BASIS, fnv1a_64};
use danube_core::intent::Persistence;
use danube_core::receipts::{Receipt, ReceiptWrite};
use danube_core::{Fault, Offset, SubscriptionId, TopicId, WalSyncMode};
use danube_store::{TopicLog, WritePurpose};
use danube_wire::peer::{Copies, DeadLetterOrigin};
use danube_wire::record::{Record, header};
use std::collections::HashMap;
use tokio::sync::oneshot;

/// Number of leading payload bytes that a fingerprint covers.
const FINGERPRINT_PAYLOAD_LEN: usize = 1_024;

impl TopicHandle {
    /// Appends the broker's copies of previously admitted messages, such as dead letters, bypassing
    /// the topic's limits. Always fsyncs, because the source discards its messages next.
    pub(crate) async fn append_copies(&self, copies: Copies) -> Result<(), Fault> {
        let level = self.0.topic.persistence();
        self.0.deps.storage.check(level)?;
        let bytes = copies.records.iter().map(|record| record.len() as u64).sum();
        self.0.deps.storage.space().admit_copy(bytes)?;
        // The source uploads its progress independently, so a failover here could otherwise lose a
        // dead letter whose original is already finished.
        let waits_for_upload = level == Persistence::WalShipped && !copies.origins.is_empty();
        let (reply, response) = oneshot::channel();
        let handle = self.clone();
        let purpose = WritePurpose::Draining;
        self.write_copies(
            copies,
            None,
            purpose,
            WalSyncMode::FsyncBatch,
            move |result| match result {
                Ok(()) if waits_for_upload => {
                    let topic = handle.0.topic.clone();
                    handle.0.deps.store.when_uploaded(move |uploaded| {
                        let _ = reply.send(uploaded.map_err(|error| append_fault(&topic, &error)));
                    });
                }
                result => drop(reply.send(result)),
            },
        );
        self.await_response(async { Ok(()) }, response).await
    }

    /// Atomically writes the copies that are new, their receipts, and the `source` topic's
    /// progress. If no copy is new, that progress is not written.
    pub(super) fn write_copies(
        &self,
        mut copies: Copies,
        source: Option<(TopicLog, Vec<ProgressRecord>)>,
        purpose: WritePurpose,
        sync: WalSyncMode,
        done: impl FnOnce(Result<(), Fault>) + Send + 'static,
    ) {
        let topic = &self.0.topic;
        let Some(log) = &self.0.log else {
            let why = format!("topic `{}` does not store messages", topic.name);
            return done(Err(Fault::precondition(why)));
        };
        let begun =
            self.write_token().and_then(|token| Ok((token, begin(topic, log, &mut copies)?)));
        let (token, mut write) = match begun {
            Ok(begun) => begun,
            Err(fault) => return done(Err(fault)),
        };
        let receipts = std::mem::take(&mut write.records);
        let end = move |handle: &TopicHandle, result| {
            handle.0.topic.pending_receipts.lock().end(&write);
            done(result);
            drop(token);
        };
        let handle = self.clone();
        let records = copies.records;
        if records.is_empty() {
            return log.record(receipts, sync, move |result| {
                end(&handle, result.map_err(|error| append_fault(&handle.0.topic, &error)));
            });
        }
        let count = records.len();
        let len = records.iter().map(Bytes::len).sum();
        let began = self.0.deps.clock.elapsed();
        let attached = source.into_iter().chain([(log.clone(), receipts)]).collect();
        log.clone().writing_for(purpose).append_with(records, attached, sync, move |result| {
            end(&handle, handle.on_copies_appended(result, count, len, began));
        });
    }
}

/// Plans the write of the receipts of `copies`, and removes the records that are already stored.
fn begin(
    topic: &TopicIdentity,
    log: &TopicLog,
    copies: &mut Copies,
) -> Result<ReceiptWrite, Fault> {
    let mut receipts = Vec::with_capacity(copies.origins.len());
    for (index, origin) in &copies.origins {
        let stored = copies.records.get(*index as usize).cloned();
        let copy = stored.and_then(|stored| Record::parse(stored).ok());
        let copy =
            copy.ok_or_else(|| Fault::invalid(format!("dead letter {index} is malformed")))?;
        receipts.push(Receipt {
            topic: TopicId(origin.topic),
            subscription: SubscriptionId(origin.subscription),
            offset: Offset(origin.offset),
            generation: origin.generation,
            fingerprint: fingerprint(&copy),
            cursor: Offset(origin.cursor),
        });
    }
    let write = log.read_entries(SubscriptionId::RECEIPTS, |stored| {
        topic.pending_receipts.lock().begin(stored, &receipts, Clock::wall())
    });
    let write = write.ok_or_else(|| {
        Fault::retry(format!("topic `{}` is still writing an earlier attempt", topic.name))
    })?;
    for (index, _) in copies.origins.keys().zip(&write.is_new).rev().filter(|(_, is_new)| !**is_new)
    {
        copies.records.remove(*index as usize);
    }
    Ok(write)
}

/// Hashes the parts of a dead letter that are the same whichever broker makes the copy. Receipts
/// store the result, so it must not change.
fn fingerprint(copy: &Record) -> u64 {
    let names = [
        header::ORIGINAL_TOPIC,
        header::ORIGINAL_TOPIC_OFFSET,
        header::ORIGINAL_SUBSCRIPTION,
        header::REPLAY_COUNT,
    ];
    let hash = names.iter().fold(FNV_OFFSET_BASIS, |hash, name| {
        fnv1a_64(fnv1a_64(hash, copy.attribute(name).unwrap_or_default().as_bytes()), &[0])
    });
    let payload = copy.payload();
    let hash = fnv1a_64(hash, &copy.publish_time().0.to_le_bytes());
    fnv1a_64(hash, &payload[..payload.len().min(FINGERPRINT_PAYLOAD_LEN)])
}

/// The origins of the dead letters in a log, by fingerprint. They let a former owner republish dead
/// letters without duplicating those that their source has sent again.
pub struct StoredOrigins(HashMap<u64, Receipt>);

impl StoredOrigins {
    pub fn read(log: &TopicLog) -> StoredOrigins {
        StoredOrigins(log.read_entries(SubscriptionId::RECEIPTS, |stored| {
            let receipts = stored.iter().map(|(key, entry)| Receipt::from_entry(key, entry));
            receipts.map(|receipt| (receipt.fingerprint, receipt)).collect()
        }))
    }

    /// Sets the origin of each of `copies` that has a receipt. A receipt is used only once.
    pub fn add_to(&mut self, copies: &mut Copies) {
        if self.0.is_empty() {
            return;
        }
        for (index, stored) in (0..).zip(&copies.records) {
            if let Ok(copy) = Record::parse(stored.clone())
                && let Some(receipt) = self.0.remove(&fingerprint(&copy))
            {
                let origin = DeadLetterOrigin {
                    topic: receipt.topic.0,
                    subscription: receipt.subscription.0,
                    offset: receipt.offset.0,
                    generation: receipt.generation,
                    cursor: 0,
                };
                copies.origins.insert(index, origin);
            }
        }
    }
}
