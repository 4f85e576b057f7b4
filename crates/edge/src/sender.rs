//! The task that forwards one topic from the edge broker to the cluster. It opens a producer for
//! the current producer epoch (a range of the log sent under one producer name), works out where to
//! resume, and sends until it reaches the epoch's end, a gap in the log or an invalid message.
//! After any failure it opens the producer again.

mod transfer;

use crate::backoff::Backoff;
use crate::dead_letters;
use crate::epochs::{Opened, Resume};
use crate::link::{BrokerStream, Link, Producer, Route};
use crate::random::random;
use crate::schemas::SchemaCache;
use crate::source::Source;
use danube_core::{Fault, FaultKind, ProducerId, edge};
use danube_wire::proto::stream::{Delivery, Locate, OpenProducer, SchemaReference};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use transfer::Transfer;

pub(crate) struct Sender {
    source: Arc<Source>,
    link: Arc<Link>,
    schemas: Arc<SchemaCache>,
    subject: Option<String>,
    /// The offsets of dead-lettered messages that the cluster may still expect. A skip marker is
    /// sent in place of each, to use up its sequence number.
    dead: BTreeSet<u64>,
    backoff: Backoff,
}

impl Sender {
    pub(crate) fn new(
        source: Arc<Source>,
        link: Arc<Link>,
        schemas: Arc<SchemaCache>,
        subject: Option<String>,
    ) -> Sender {
        let dead = source.epochs.lock().skipped();
        Sender { source, link, schemas, subject, dead, backoff: Backoff::default() }
    }

    pub(crate) async fn run(mut self) {
        loop {
            let Err(fault) = self.forward().await;
            self.source.error.set(format!("cannot forward `{}`: {fault}", self.source.name));
            self.source.report_change();
            tokio::time::sleep(self.backoff.pause(random())).await;
        }
    }

    async fn forward(&mut self) -> Result<std::convert::Infallible, Fault> {
        let mut index = self.source.epochs.lock().first_unfinished();
        let mut route = None;
        // The stream on which the cluster confirmed that nothing is left to forward from the log
        // ranges (producer epochs) before `index`.
        let mut verified_on: Option<Arc<BrokerStream>> = None;
        let mut refused = BTreeMap::new();
        let mut refused_schema = None;
        loop {
            let mut producer = self.open(index, &mut route).await?;
            // Dead-letter the messages that the cluster refused only if they were tagged with the
            // topic's current schema version. Otherwise send them again.
            if !refused.is_empty() && refused_schema == producer.schema() {
                let stored = dead_letters::store(&self.source, &refused, &mut self.dead).await;
                stored
                    .map_err(|fault| Fault::retry(format!("cannot store dead letters: {fault}")))?;
            }
            refused.clear();
            let opened = Opened {
                last_sequence: producer.opened.last_sequence,
                target: ProducerId(producer.opened.producer_id).topic().unwrap_or_default().0,
                evicts: producer.opened.warning.as_deref() == Some(edge::EVICTION_WARNING),
                follows_finished: verified_on
                    .is_some_and(|stream| Arc::ptr_eq(&stream, &producer.stream)),
            };
            let resume = self.source.epochs.lock().resume(index, opened, &self.dead, random());
            self.source.report_change();
            verified_on = (resume != Resume::Back).then(|| Arc::clone(&producer.stream));
            match resume {
                Resume::Back => index -= 1,
                Resume::Forward(next) => index = next,
                Resume::Send(from) => {
                    index = self.source.epochs.lock().prune(index);
                    self.dead = self.dead.split_off(&from);
                    refused_schema = producer.schema();
                    refused = Transfer::new(self, &mut producer, index, from).run().await?;
                }
            }
        }
    }

    async fn open(&self, index: usize, route: &mut Option<Route>) -> Result<Producer, Fault> {
        let epoch = self.source.durable_epoch(index).await?;
        let request = OpenProducer {
            topic: self.source.name.to_string(),
            producer_name: edge::producer_name(&self.source.name.namespace(), epoch.id),
            delivery: Delivery::Reliable.into(),
            schema: self.subject.clone().map(|subject| SchemaReference { subject, version: None }),
            locate: Locate::IfNeeded.into(),
            ..OpenProducer::default()
        };
        let producer = self.link.open(request, route).await.map_err(|mut fault| {
            if fault.kind == FaultKind::Precondition && self.source.name.partition().is_some() {
                fault.message += "; the cluster's topic needs every partition that the edge's has";
            }
            fault
        })?;
        if producer.opened.is_volatile {
            return Err(Fault::precondition(
                "the cluster's topic is NonReliable and stores no messages; delete it there",
            ));
        }
        if let (Some(subject), Some(latest)) = (&self.subject, producer.schema()) {
            self.schemas.catch_up(&producer.stream, subject, latest).await?;
        }
        Ok(producer)
    }

    fn mark_healthy(&mut self) {
        self.backoff.reset();
        self.source.error.clear();
    }
}
