//! Stores a batch of messages through the broker, and tells each connection the outcome.
//!
//! Invariant: the outcomes `Stored` and `DeadLettered` mean that the message was fsynced. The
//! topic's owner checks its sync mode for each batch, so a concurrent change of settings cannot
//! break this.

use crate::backend::Backend;
use crate::codec::{self, USER_PROPERTIES_MAX};
use crate::credentials::Credentials;
use crate::mailbox::{Mailbox, Sender};
use crate::mapping::TopicMapping;
use crate::options::MqttOptions;
use crate::packet::{Defect, Publish};
use crate::refusals::{RefusalKey, RefusalKind, Refusals};
use crate::session::{Outcome, Submission};
use crate::topics::MappedTopic;
use crate::warnings::{Warning, Warnings};
use danube_broker_access::shares::Permit;
use danube_broker_api::queues::{self, Message, MissingTopic, Published};
use danube_broker_telemetry::Clock;
use danube_broker_telemetry::metrics::{MqttResult, MqttStats};
use danube_core::{Fault, FaultKind, ProducerId, Reason, TopicName, ValidationPolicy};
use danube_wire::limit::{
    MESSAGE_LEN_MAX, ROUTING_KEY_LEN_MAX, check_message_len, truncate_reason,
};
use danube_wire::peer::Copies;
use danube_wire::proto::danube::StreamMessage;
use danube_wire::record::{self, header};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of attempts to publish a batch while the broker that owns the topic has not yet
/// applied a metadata change, such as the topic's creation.
const ATTEMPTS_MAX: u32 = 5;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The topic mapping that matched a message, and the destination topic, as indexes into the lists
/// of a [`Store`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Route {
    mapping: usize,
    pub(crate) topic: usize,
    /// Whether no configured mapping has matched.
    pub(crate) is_fallback: bool,
}

/// A message that waits to be stored.
pub(crate) struct Queued {
    pub(crate) submission: Submission,
    pub(crate) route: Route,
    pub(crate) mailbox: Arc<Mailbox>,
    /// Why the message cannot go to its topic, if that is known already.
    pub(crate) refusal: Option<Fault>,
    /// The message's part of the broker's memory for MQTT packets.
    pub(crate) memory: Permit,
    /// The message's reservation in its destination topic's memory budget. It has the same size as
    /// `memory`.
    pub(crate) _topic_memory: Permit,
}

impl Queued {
    fn follows_failure(&self) -> bool {
        self.mailbox.has_failed_before(self.submission.ticket)
    }
}

pub(crate) struct Store {
    pub(crate) backend: Backend,
    pub(crate) warnings: Warnings,
    node_id: String,
    payload_len_max: usize,
    mappings: Vec<(TopicMapping, Route)>,
    topics: Vec<MappedTopic>,
    last_error: Mutex<Option<String>>,
    refusals: Refusals,
}

impl Store {
    pub(crate) fn new(options: &MqttOptions, backend: Backend) -> Result<Store, Fault> {
        let mut mappings = Vec::new();
        let mut topics = Vec::<MappedTopic>::new();
        let configured = options.mappings()?;
        let configured_len = configured.len();
        let all = configured.into_iter().chain(options.fallback_mapping()?);
        for (index, mapping) in all.enumerate() {
            let existing = topics.iter().position(|topic| topic.name == *mapping.topic());
            let topic = existing.unwrap_or_else(|| {
                let schema = mapping.schema().filter(|_| backend.admission.is_none());
                let schema = schema.map(|(subject, policy)| (subject.clone(), policy));
                topics.push(MappedTopic::new(
                    mapping.topic().clone(),
                    backend.catalog.clone(),
                    schema,
                ));
                topics.len() - 1
            });
            let route = Route { mapping: index, topic, is_fallback: index == configured_len };
            mappings.push((mapping, route));
        }
        Ok(Store {
            backend,
            warnings: Warnings::default(),
            node_id: options.node_id().to_owned(),
            payload_len_max: options.max_payload_size,
            mappings,
            topics,
            last_error: Mutex::default(),
            refusals: Refusals::default(),
        })
    }

    /// On a standalone broker, creates and configures the mapped topics. A transient failure, such
    /// as a full disk, does not prevent startup, because each batch tries again.
    pub(crate) async fn prepare_topics(&self) -> Result<(), Fault> {
        if self.backend.catalog.in_cluster() {
            return Ok(());
        }
        for topic in self.configured_topics() {
            match topic.prepare().await {
                Err(fault) if fault.kind == FaultKind::Precondition => return Err(fault),
                Err(fault) => self.report(&fault),
                Ok(()) => {}
            }
        }
        Ok(())
    }

    /// Returns the topics of the configured mappings. The topic for unmapped messages follows them,
    /// and is created only by its first message.
    pub(crate) fn configured_topics(&self) -> &[MappedTopic] {
        let routes = self.mappings.iter().map(|(_, route)| route);
        let ends = routes.filter(|route| !route.is_fallback).map(|route| route.topic + 1);
        &self.topics[..ends.max().unwrap_or(0)]
    }

    pub(crate) fn route(&self, mqtt_topic: &str) -> Option<(Route, &TopicName)> {
        let (mapping, route) =
            self.mappings.iter().find(|(mapping, _)| mapping.matches(mqtt_topic))?;
        Some((*route, mapping.topic()))
    }

    /// Returns the destination topics, in the order of [`Route::topic`].
    pub(crate) fn topics(&self) -> impl ExactSizeIterator<Item = &TopicName> {
        self.topics.iter().map(|topic| &topic.name)
    }

    /// Stores `batch` in order, and posts one outcome for each message.
    pub(crate) async fn write(&self, credentials: &Credentials, topic: usize, batch: Vec<Queued>) {
        let topic = &self.topics[topic];
        if let Err(fault) = self.check_capacity(&topic.name) {
            return batch.into_iter().for_each(|queued| self.fail(queued, &fault));
        }
        let mut valid = Vec::with_capacity(batch.len());
        let mut refused = Vec::new();
        for mut queued in batch {
            match queued.refusal.take() {
                None => valid.push(queued),
                Some(fault) => refused.push((queued, Fault { kind: FaultKind::Invalid, ..fault })),
            }
        }
        // Handle invalid messages first. If one cannot be dead-lettered, its client will resend the
        // later messages, which therefore must not be stored.
        if !refused.is_empty() {
            Box::pin(self.refuse(topic, std::mem::take(&mut refused))).await;
        }
        for queued in valid.extract_if(.., |queued| queued.follows_failure()) {
            self.finish(queued, Outcome::Failed);
        }
        let mut results = self.publish(credentials, topic, &valid).await.map(Vec::into_iter);
        if results.as_ref().is_err_and(|fault| fault.reason == Reason::OutcomeUnknown)
            && self.warnings.is_due(Warning::InDoubt)
        {
            tracing::warn!(
                topic = %topic.name,
                messages = valid.len(),
                "a write of MQTT messages has an unknown outcome; their clients send them again, \
                 so they may be stored twice, also at QoS 2"
            );
        }
        for queued in valid {
            match results.as_mut().map(Iterator::next) {
                Ok(Some(Ok(_))) => self.finish(queued, Outcome::Stored),
                Ok(Some(Err(fault))) => refused.push((queued, fault)),
                Ok(None) => self.fail(queued, &Fault::internal("a publish has no result")),
                Err(fault) => self.fail(queued, fault),
            }
        }
        if !refused.is_empty() {
            Box::pin(self.refuse(topic, refused)).await;
        }
    }

    fn check_capacity(&self, topic: &TopicName) -> Result<(), Fault> {
        self.backend.admission.as_ref().map_or(Ok(()), |admission| admission.check_capacity(topic))
    }

    /// Checks a publish against its topic's size limits, before the connection reads the next
    /// packet. With a later check, the messages that follow an oversized one would be stored, and
    /// then duplicated when the client reconnects and resends them.
    pub(crate) fn check_len(
        &self,
        route: Route,
        publish: &Publish,
        client_id: &str,
    ) -> Result<(), Fault> {
        let (mapping, _) = &self.mappings[route.mapping];
        let topic = &self.topics[route.topic];
        if topic.surely_fits(mapping.len_bound(publish) + client_id.len()) {
            return Ok(());
        }
        let (partition, len_max) = topic.partition(&publish.topic);
        check_message_len(
            &partition,
            &to_stored(mapping.message(publish, client_id, &self.node_id)),
            len_max,
        )
    }

    /// Returns whether a dead-letter topic can hold a refused publish.
    pub(crate) fn fits_dead_letter(
        &self,
        route: Route,
        publish: &Publish,
        sender: &Sender,
    ) -> bool {
        let (mapping, _) = &self.mappings[route.mapping];
        let dead_letter =
            to_dead_letter(mapping.message(publish, &sender.client_id, &self.node_id));
        check_message_len(mapping.topic(), &dead_letter, MESSAGE_LEN_MAX).is_ok()
    }

    /// Returns the error for a publish that has `defect`.
    pub(crate) fn explain(&self, defect: Defect) -> Fault {
        Fault::invalid(match defect {
            Defect::PacketLen(len) | Defect::Truncated(len) => format!(
                "the packet has {len} bytes and mqtt.max_payload_size allows {}; send less",
                codec::announced_len_max(self.payload_len_max)
            ),
            Defect::UserProperties => {
                format!("the message has more than {USER_PROPERTIES_MAX} user properties")
            }
            Defect::Malformed => {
                "its topic or response topic is empty or has a `+` or `#`, a string has a NUL or \
                 is not UTF-8, or it has a property that MQTT forbids"
                    .to_owned()
            }
            Defect::TopicAlias => "it has a topic alias, and the broker offers none".to_owned(),
        })
    }

    pub(crate) fn check_payload(&self, route: Route, payload: &[u8]) -> Result<(), Fault> {
        let (mapping, _) = &self.mappings[route.mapping];
        let (Some(admission), Some((subject, policy))) =
            (&self.backend.admission, mapping.schema())
        else {
            return Ok(());
        };
        let check = || admission.check_payload(subject.as_str(), payload);
        if policy == ValidationPolicy::Warn
            && let Err(fault) = check()
            && self.warnings.is_due(Warning::AcceptedInvalid)
        {
            tracing::warn!("accepted an invalid MQTT message: {fault}");
        }
        if policy == ValidationPolicy::Enforce { check() } else { Ok(()) }
    }

    fn message(&self, queued: &Queued) -> Message {
        let (mapping, _) = &self.mappings[queued.route.mapping];
        mapping.message(&queued.submission.publish, &queued.mailbox.sender.client_id, &self.node_id)
    }

    async fn publish(
        &self,
        credentials: &Credentials,
        topic: &MappedTopic,
        batch: &[Queued],
    ) -> Result<Published, Fault> {
        if batch.is_empty() {
            return Ok(Vec::new());
        }
        let context = credentials.context();
        let mut attempt = 1;
        loop {
            topic.prepare().await?;
            let messages = batch.iter().map(|queued| self.message(queued)).collect();
            let request = queues::Publish {
                schema_subject: topic.subject(),
                if_missing: MissingTopic::Fail,
                must_store: true,
                must_sync: true,
                ..queues::Publish::new(topic.name.clone(), messages)
            };
            let fault = match self.backend.queues.publish(&context, request).await {
                Ok(results) => return Ok(results),
                Err(error) => error.fault,
            };
            // Only `Precondition` and `NotFound` are safe to retry: nothing has been stored.
            if attempt == ATTEMPTS_MAX
                || !matches!(fault.kind, FaultKind::Precondition | FaultKind::NotFound)
            {
                return Err(fault);
            }
            attempt += 1;
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Reports the outcomes of messages that were refused individually. An invalid message is
    /// dead-lettered if the client cannot be sent an error code (MQTT 3.1.1, QoS 0 or a will).
    async fn refuse(&self, topic: &MappedTopic, refused: Vec<(Queued, Fault)>) {
        let mut kept = Vec::new();
        let mut dead_letters = Vec::new();
        for (queued, fault) in refused {
            if fault.kind != FaultKind::Invalid {
                self.fail(queued, &fault);
                continue;
            }
            let mut dead_letter = to_dead_letter(self.message(&queued));
            let (partition, len_max) = topic.partition(&queued.submission.publish.topic);
            let len_max = if queued.submission.is_refusable { len_max } else { MESSAGE_LEN_MAX };
            if queued.follows_failure() {
                self.finish(queued, Outcome::Failed);
            } else if check_message_len(&partition, &dead_letter, len_max).is_err() {
                let publish = &queued.submission.publish;
                let outcome = self.reject_unstorable(&queued.mailbox.sender, publish, &fault);
                queued.mailbox.post(&queued.submission, outcome);
            } else if queued.submission.is_refusable {
                self.report_refusal(&queued.mailbox.sender, &queued.submission.publish, &fault);
                self.finish(queued, Outcome::Invalid);
            } else {
                self.report_refusal(&queued.mailbox.sender, &queued.submission.publish, &fault);
                dead_letter.attributes.extend([
                    (header::ORIGINAL_TOPIC.to_owned(), partition.to_string()),
                    (header::FAILURE_REASON.to_owned(), truncate_reason(&fault.message).to_owned()),
                ]);
                kept.push(queued);
                dead_letters.push(dead_letter);
            }
        }
        if kept.is_empty() {
            return;
        }
        let result = self.dead_letter(topic, &dead_letters).await;
        for queued in kept {
            match &result {
                Ok(()) => self.finish(queued, Outcome::DeadLettered),
                Err(fault) => self.fail(queued, fault),
            }
        }
    }

    async fn dead_letter(
        &self,
        topic: &MappedTopic,
        dead_letters: &[StreamMessage],
    ) -> Result<(), Fault> {
        self.check_capacity(&topic.name.dead_letter()?)?;
        let id = topic.dead_letters().await?;
        let producer = ProducerId::derive(id, "");
        let records = dead_letters
            .iter()
            .map(|dead_letter| record::encode_trusted(producer, dead_letter))
            .collect();
        // `publish_copies` always fsyncs, whatever the dead-letter topic's sync mode.
        self.backend
            .topics
            .publish_copies(Copies { topic: id.0, records, ..Copies::default() })
            .await
            .map(drop)
    }

    fn fail(&self, queued: Queued, fault: &Fault) {
        self.report(fault);
        // Only a permission error (`Denied`) drops the message. After other errors, such as an
        // expired token, the client may reconnect and resend it.
        let outcome =
            if fault.kind == FaultKind::Denied { Outcome::Denied } else { Outcome::Failed };
        self.finish(queued, outcome);
    }

    fn finish(&self, queued: Queued, outcome: Outcome) {
        let is_unmapped = queued.route.is_fallback && outcome == Outcome::Stored;
        self.count(if is_unmapped { Outcome::Unmapped } else { outcome });
        queued.mailbox.post(&queued.submission, outcome);
    }

    /// Logs and counts a message that can never be stored, because it is too large or malformed.
    /// Returns `Dropped` if the same kind of error has already cost the sender its connection, so
    /// that a client that resends the message is not disconnected forever.
    pub(crate) fn reject_unstorable(
        &self,
        sender: &Sender,
        publish: &Publish,
        fault: &Fault,
    ) -> Outcome {
        let key = RefusalKey {
            holder: &sender.holder,
            version: sender.version,
            mqtt_topic: &publish.topic,
            kind: match publish.defect {
                Some(Defect::PacketLen(_) | Defect::Truncated(_)) => RefusalKind::PacketLen,
                Some(Defect::UserProperties) => RefusalKind::UserProperties,
                Some(Defect::Malformed) => RefusalKind::Malformed,
                Some(Defect::TopicAlias) => RefusalKind::TopicAlias,
                None => RefusalKind::MessageLen,
            },
        };
        if publish.is_will || !self.refusals.record(&key) {
            self.report_refusal(sender, publish, fault);
            let outcome = match key.kind {
                RefusalKind::Malformed => Outcome::Malformed,
                RefusalKind::TopicAlias => Outcome::TopicAlias,
                RefusalKind::PacketLen | RefusalKind::UserProperties | RefusalKind::MessageLen => {
                    Outcome::TooLarge
                }
            };
            self.count(outcome);
            return outcome;
        }
        *self.last_error.lock() = Some(fault.message.clone());
        if self.warnings.is_due(Warning::Dropped) {
            tracing::warn!(
                client = ?sender.client_id, mqtt_topic = ?truncate_reason(&publish.topic),
                "dropped an MQTT message, so that it does not block its device: {fault}"
            );
        }
        self.count(Outcome::Dropped);
        Outcome::Dropped
    }

    /// Logs a message whose MQTT topic has no mapping, and which goes to `topic` instead.
    pub(crate) fn report_unmapped(&self, sender: &Sender, publish: &Publish, topic: &TopicName) {
        if self.warnings.is_due(Warning::Unmapped) {
            tracing::warn!(
                client = ?sender.client_id, mqtt_topic = ?truncate_reason(&publish.topic),
                "no entry of mqtt.topic_mappings matches an MQTT message, so it goes to `{topic}`; \
                 add a mapping, or set mqtt.drop_unmapped"
            );
        }
    }

    pub(crate) fn stats(&self) -> &MqttStats {
        self.backend.metrics.mqtt()
    }

    pub(crate) fn count(&self, outcome: Outcome) {
        self.stats().count_message(match outcome {
            Outcome::Stored => MqttResult::Stored,
            Outcome::Unmapped => MqttResult::Unmapped,
            Outcome::Invalid
            | Outcome::TooLarge
            | Outcome::Malformed
            | Outcome::TopicAlias
            | Outcome::Dropped => MqttResult::Invalid,
            Outcome::DeadLettered => MqttResult::DeadLettered,
            Outcome::Denied => MqttResult::Denied,
            Outcome::Failed => MqttResult::Failed,
        });
    }

    /// Logs why a message was refused, and saves the reason for the listener's status, because MQTT
    /// gives the device no more than a reason code.
    pub(crate) fn report_refusal(&self, sender: &Sender, publish: &Publish, fault: &Fault) {
        *self.last_error.lock() = Some(fault.message.clone());
        if self.warnings.is_due(Warning::Refused) {
            tracing::warn!(
                client = ?sender.client_id, mqtt_topic = ?truncate_reason(&publish.topic),
                "refused an MQTT message: {fault}"
            );
        }
    }

    /// Logs a failure that no particular message has caused, and saves it for the listener's
    /// status.
    fn report(&self, fault: &Fault) {
        *self.last_error.lock() = Some(fault.message.clone());
        if self.warnings.is_due(Warning::Failed) {
            tracing::warn!("cannot accept an MQTT message: {fault}");
        }
    }

    pub(crate) fn last_error(&self) -> Option<String> {
        self.last_error.lock().clone()
    }
}

fn to_stored(Message { payload, attributes, routing_key, .. }: Message) -> StreamMessage {
    let publish_time = Clock::wall().0;
    StreamMessage { payload, attributes, routing_key, publish_time, ..Default::default() }
}

/// Converts a refused message. An MQTT topic that is too long for a routing key remains in the
/// attribute `mqtt.topic`.
fn to_dead_letter(mut message: Message) -> StreamMessage {
    message.routing_key.take_if(|key| key.len() > ROUTING_KEY_LEN_MAX);
    to_stored(message)
}
