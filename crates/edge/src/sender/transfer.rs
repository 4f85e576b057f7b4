//! Sends one producer epoch (a range of the local log that shares a producer name) to the cluster
//! through one open producer, and handles the cluster's acks and refusals.

use super::Sender;
use crate::link::{Answer, BATCH_MESSAGES_MAX, Producer, SendPermit};
use crate::window::Window;
use bytes::BytesMut;
use danube_broker_topics::scan;
use danube_core::{Fault, Offset};
use danube_store::ReadLimit;
use danube_wire::limit::REASON_LEN_MAX;
use danube_wire::proto::stream::Refusal;
use danube_wire::record::forwarded;
use danube_wire::stream::EncodedMessages;
use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// The idle time after which the producer is reopened, to check that the cluster still has every
/// confirmed message. A failover can lose messages without ending the stream, and on an idle topic
/// no publish would reveal that.
const RECHECK_DELAY: Duration = Duration::from_secs(30);

pub(super) struct Transfer<'a> {
    sender: &'a mut Sender,
    producer: &'a mut Producer,
    /// The index of the producer epoch that is being sent.
    index: usize,
    offsets: Range<u64>,
    window: Window,
    synced_end: u64,
    /// The messages that the cluster has refused as invalid: the reason for each, by local offset.
    refused: BTreeMap<u64, String>,
    /// If sending has stopped at a range of offsets that the local log no longer has, the offset
    /// after that range.
    gap_end: Option<Offset>,
    has_acks: bool,
}

impl<'a> Transfer<'a> {
    pub(super) fn new(
        sender: &'a mut Sender,
        producer: &'a mut Producer,
        index: usize,
        from: u64,
    ) -> Transfer<'a> {
        let epochs = sender.source.epochs.lock();
        let offsets = epochs.get(index).first..epochs.end(index);
        drop(epochs);
        Transfer {
            sender,
            producer,
            index,
            offsets,
            window: Window::new(from),
            synced_end: from,
            refused: BTreeMap::new(),
            gap_end: None,
            has_acks: false,
        }
    }

    /// Sends messages until the end of the producer epoch's offset range, a gap in the log or an
    /// invalid message. Returns the offsets that the cluster refused as invalid, with the reasons.
    pub(super) async fn run(mut self) -> Result<BTreeMap<u64, String>, Fault> {
        if self.sender.source.cursor() >= self.sender.source.log.end() {
            self.sender.mark_healthy();
        }
        while let Some(permit) = self.next_permit().await? {
            self.send_batch(permit).await?;
        }
        while !self.window.is_empty() {
            let answer = self.producer.answer().await?;
            self.on_answer(answer)?;
        }
        if let Some(end) = self.gap_end.filter(|_| self.refused.is_empty()) {
            self.sender.dead = self.sender.dead.split_off(&end.0);
            self.sender.source.drop_below(end, "the edge's log no longer has them");
        }
        Ok(self.refused)
    }

    fn must_stop(&self) -> bool {
        let next = self.window.next();
        let is_dropped = next < self.sender.source.epochs.lock().get(self.index).settled
            && !self.sender.dead.contains(&next);
        is_dropped || next >= self.offsets.end || self.gap_end.is_some() || !self.refused.is_empty()
    }

    /// Handles the cluster's acks and refusals until the next batch may be sent. Returns `None` if
    /// sending through this producer must stop.
    async fn next_permit(&mut self) -> Result<Option<SendPermit>, Fault> {
        let source = Arc::clone(&self.sender.source);
        let link = Arc::clone(&self.sender.link);
        let stream = Arc::clone(&self.producer.stream);
        let next = self.window.next();
        let synced_end = self.synced_end;
        // Pin this future outside the loop, so that handling an ack or a refusal does not lose this
        // topic's position in the queue of topics waiting to send.
        let mut ready = pin!(async move {
            let end =
                if next < synced_end { synced_end } else { source.synced_end_after(next).await? };
            Ok::<_, Fault>((end, link.send_permit(&stream).await))
        });
        while !self.must_stop() {
            let is_idle = self.has_acks && self.window.is_empty() && next >= synced_end;
            tokio::select! {
                biased;
                answer = self.producer.answer() => self.on_answer(answer?)?,
                ready = &mut ready, if self.window.has_capacity() => {
                    let (end, permit) = ready?;
                    self.synced_end = end;
                    return Ok((!self.must_stop()).then_some(permit));
                }
                () = tokio::time::sleep(RECHECK_DELAY), if is_idle => break,
            }
        }
        Ok(None)
    }

    async fn send_batch(&mut self, permit: SendPermit) -> Result<(), Fault> {
        let Sender { source, link, schemas, subject, dead, .. } = &*self.sender;
        let first = self.window.next();
        let end = self.synced_end.min(self.offsets.end);
        let records_max = (end - first).min(BATCH_MESSAGES_MAX as u64) as usize;
        let limit = ReadLimit { records_max, bytes_max: permit.bytes_max };
        let read = scan::read(&source.log, Offset(first), limit).await?;
        let consecutive =
            read.records.iter().zip(first..).take_while(|((at, _), due)| at.0 == *due);
        let records = &read.records[..consecutive.count()];
        if records.is_empty() {
            let found = read.records.first().map_or(read.next, |(offset, _)| *offset);
            let found = found.max(source.log.bounds().start);
            if found.0 <= first {
                return Err(Fault::retry(format!("the log returned nothing at offset {first}")));
            }
            self.gap_end = Some(found.min(Offset(end)));
            return Ok(());
        }
        let tagger = schemas.tagger(subject.as_deref(), self.producer.schema());
        let mut out = BytesMut::with_capacity(records.iter().map(|(_, stored)| stored.len()).sum());
        let mut has_skips = false;
        for (offset, stored) in records {
            if dead.contains(&offset.0) || crate::dead_letters::is_local_copy(stored) {
                forwarded::put_skip_marker(&mut out);
                has_skips = true;
            } else if let Err(error) =
                forwarded::put(&mut out, stored, |payload| tagger.tag(payload))
            {
                return Err(Fault::internal(format!("cannot read offset {offset}: {error}")));
            }
        }
        self.window.push(records.len() as u64, out.len(), has_skips);
        source.epochs.lock().mark_sent(self.index, self.window.next());
        source.report_change();
        link.charge(out.len());
        source.backend.metrics.edge().count_sent_bytes(out.len() as u64);
        let messages = EncodedMessages::new(out.freeze(), records.len() as u32);
        self.producer.send(first - self.offsets.start + 1, messages);
        Ok(())
    }

    fn on_answer(&mut self, answer: Answer) -> Result<(), Fault> {
        match answer {
            Answer::Ack(ack) => {
                let end = self.mark_answered(ack.first_sequence, ack.count)?.end;
                self.has_acks = true;
                self.sender.mark_healthy();
                let Sender { source, dead, .. } = &*self.sender;
                source.backend.metrics.edge().count_forwarded(ack.count.into());
                source.epochs.lock().confirm(self.index, end, dead);
            }
            Answer::Refused(refusal) => {
                let is_invalid = refusal.refusal() == Refusal::Invalid && refusal.count == 1;
                // Everything after an invalid message is refused too, and is simply sent again.
                if !is_invalid && self.refused.is_empty() {
                    return Err(Fault::retry(refusal.reason));
                }
                let offset = self.mark_answered(refusal.first_sequence, refusal.count)?.start;
                if is_invalid && !self.sender.dead.contains(&offset) {
                    let mut reason = refusal.reason;
                    reason.truncate(reason.floor_char_boundary(REASON_LEN_MAX));
                    self.refused.insert(offset, reason);
                }
            }
            Answer::Opened(_) | Answer::Located(_) => return Err(Answer::unexpected()),
        }
        Ok(())
    }

    /// Records an ack or a refusal from the cluster in the send window, and returns the local
    /// offsets that it covers.
    fn mark_answered(&mut self, first_sequence: u64, count: u32) -> Result<Range<u64>, Fault> {
        let first = self.offsets.start.saturating_add(first_sequence.wrapping_sub(1));
        let offsets = first..first.saturating_add(count.into());
        self.window.answer(&offsets).then_some(offsets).ok_or_else(Answer::unexpected)
    }
}
