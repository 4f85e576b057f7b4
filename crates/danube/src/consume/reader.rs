//! Follows a topic from a position without a subscription, so it leaves no state on the broker.
//!
//! Each partition has one waiting `Queues/Read`. Where that call is not served, as on a separate
//! admin port, the partition is polled instead. Its messages are returned once and in order.

use crate::compat::GROWTH_CHECK_INTERVAL;
use crate::retries::RetryBudget;
use danube_commands::channel::{self, Target, call};
use danube_commands::failure::Failure;
use danube_core::position::check_offset_in;
use danube_core::{Offset, Position};
use danube_wire::proto::control::control_client::ControlClient;
use danube_wire::proto::control::{DescribeTopicRequest, PeekMessagesRequest, PeekedMessage};
use danube_wire::proto::queue::queues_client::QueuesClient;
use danube_wire::proto::queue::{ReadRequest, Stored};
use danube_wire::proto::stream::{self, position::At};
use danube_wire::record::header::REPLAYED_ONLY_FOR;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::{Code, Status};

/// Maximum number of messages per read request.
const READ_BATCH_MAX: u32 = 500;
/// Maximum number of messages that the reads of all partitions ask for, if each can have one.
const BUFFERED_MAX: u32 = 4_096;
/// How long one read waits at the broker. It is below the timeout of a call.
const WAIT_MS: u64 = 10_000;
/// Delay after an empty poll or a failed read.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// Maximum consecutive retries of a failed read; enough to outlast a broker restart.
const FAILURES_MAX: u32 = 120;

/// Reads all partitions of a topic concurrently.
pub struct LogReader {
    clients: Clients,
    topic: String,
    partitions: BTreeSet<String>,
    /// One read of each partition, and the search for added partitions.
    pending: JoinSet<Result<Completion, Failure>>,
    /// Messages fetched from one partition and not yet returned.
    ready: VecDeque<PeekedMessage>,
}

#[derive(Clone)]
struct Clients {
    control: ControlClient,
    queues: QueuesClient,
}

enum Completion {
    Read(Partition, Vec<PeekedMessage>),
    /// The names of the topic's partitions.
    Described(Vec<String>),
}

struct Partition {
    name: String,
    from: Position,
    /// The id that the first response gave. A topic that is created again has another.
    topic_id: Option<u32>,
    is_polled: bool,
}

impl LogReader {
    /// Looks up the topic's partitions and positions the reader at `from`.
    pub async fn open(broker: &Target, topic: &str, from: Position) -> Result<LogReader, Failure> {
        let admin = broker.admin_client();
        let mut clients =
            Clients { control: admin.control().await?, queues: admin.queues().await? };
        let request = DescribeTopicRequest { name: topic.to_owned() };
        let described = call(clients.control.describe_topic(request)).await.map_err(|status| {
            channel::failure(&format!("topic `{topic}` cannot be read"), &status)
        })?;
        if matches!(from, Position::Offset(_)) {
            let names = Vec::from_iter(described.partitions.iter().map(|part| &part.name));
            check_offset_in(topic, &names).map_err(|fault| Failure::refused(fault.message))?;
        }
        let mut reader = LogReader {
            clients,
            topic: topic.to_owned(),
            partitions: described
                .partitions
                .iter()
                .map(|partition| partition.name.clone())
                .collect(),
            pending: JoinSet::new(),
            ready: VecDeque::new(),
        };
        for partition in described.partitions {
            let from = match from {
                // Pin `latest` to the current end, so that messages between reads are not skipped.
                Position::Latest => Position::Offset(Offset(partition.next_offset)),
                from => from,
            };
            reader.start_read(Partition::new(partition.name, from));
        }
        if reader.partitions.iter().any(|name| name != topic) {
            reader.start_describe();
        }
        Ok(reader)
    }

    /// Waits for the next message. Cancel safe. Fails if the topic is deleted or the broker stays
    /// unreachable.
    pub async fn next(&mut self) -> Result<PeekedMessage, Failure> {
        loop {
            if let Some(message) = self.ready.pop_front() {
                return Ok(message);
            }
            let Some(joined) = self.pending.join_next().await else {
                return Err(Failure::refused("the topic has no partitions"));
            };
            match joined.map_err(|error| Failure::refused(format!("a read failed: {error}")))?? {
                Completion::Read(partition, messages) => {
                    self.ready = messages.into();
                    self.start_read(partition);
                }
                Completion::Described(names) => {
                    for name in names {
                        if self.partitions.insert(name.clone()) {
                            self.start_read(Partition::new(name, Position::Earliest));
                        }
                    }
                    self.start_describe();
                }
            }
        }
    }

    fn start_read(&mut self, partition: Partition) {
        let max = (BUFFERED_MAX / self.partitions.len() as u32).clamp(1, READ_BATCH_MAX);
        self.pending.spawn(partition.next_batch(self.clients.clone(), max));
    }

    /// Looks for added partitions after a pause. A failed lookup finds none.
    fn start_describe(&mut self) {
        let mut control = self.clients.control.clone();
        let request = DescribeTopicRequest { name: self.topic.clone() };
        self.pending.spawn(async move {
            sleep(GROWTH_CHECK_INTERVAL).await;
            let described = call(control.describe_topic(request)).await.unwrap_or_default();
            Ok(Completion::Described(
                described.partitions.into_iter().map(|partition| partition.name).collect(),
            ))
        });
    }
}

impl Partition {
    fn new(name: String, from: Position) -> Partition {
        Partition { name, from, topic_id: None, is_polled: false }
    }

    async fn next_batch(mut self, mut clients: Clients, max: u32) -> Result<Completion, Failure> {
        let mut budget = RetryBudget::new(FAILURES_MAX);
        let mut messages = loop {
            let read = if self.is_polled {
                self.poll(&mut clients.control, max).await
            } else {
                self.read(&mut clients.queues, max).await
            };
            match read {
                Ok(messages) => break messages,
                Err(status) if status.code() == Code::Unimplemented && !self.is_polled => {
                    self.is_polled = true
                }
                Err(status) if channel::is_retryable(&status) && budget.try_spend() => {
                    sleep(RETRY_DELAY).await;
                }
                Err(status) => {
                    return Err(channel::failure(
                        &format!("topic `{}` cannot be read", self.name),
                        &status,
                    ));
                }
            }
        };
        if let Some(last) = messages.last() {
            self.from = Position::Offset(Offset(last.offset).next());
        }
        // Unlike a read, a poll also returns the copies that were replayed to one subscription.
        messages.retain(|message| !message.attributes.contains_key(REPLAYED_ONLY_FOR));
        Ok(Completion::Read(self, messages))
    }

    async fn read(
        &mut self,
        queues: &mut QueuesClient,
        max: u32,
    ) -> Result<Vec<PeekedMessage>, Status> {
        let at = match self.from {
            Position::Earliest => At::Earliest(true),
            Position::Latest => At::Latest(true),
            Position::Offset(offset) => At::Offset(offset.0),
            Position::Time(time) => At::Time(time.0),
        };
        let request = ReadRequest {
            topic: self.name.clone(),
            from: Some(stream::Position { at: Some(at) }),
            max,
            wait_ms: WAIT_MS,
        };
        let response = call(queues.read(request)).await?;
        if *self.topic_id.get_or_insert(response.topic_id) != response.topic_id {
            return Err(Status::not_found("it was deleted and created again"));
        }
        Ok(response.messages.into_iter().map(|stored| peeked(&self.name, stored)).collect())
    }

    async fn poll(
        &self,
        control: &mut ControlClient,
        limit: u32,
    ) -> Result<Vec<PeekedMessage>, Status> {
        let request = PeekMessagesRequest {
            name: self.name.clone(),
            position: Some(self.from.to_string()),
            subscription: None,
            limit,
        };
        let messages = call(control.peek_messages(request)).await?.messages;
        if messages.is_empty() {
            sleep(RETRY_DELAY).await;
        }
        Ok(messages)
    }
}

fn peeked(partition: &str, stored: Stored) -> PeekedMessage {
    let message = stored.message.unwrap_or_default();
    PeekedMessage {
        topic: partition.to_owned(),
        offset: stored.offset,
        key: message.routing_key,
        attributes: message.attributes.into_iter().collect(),
        payload: message.payload.into(),
        publish_time: message.publish_time,
        producer_name: message.producer_name,
        schema_id: message.schema_id,
        schema_version: message.schema_version,
        ..PeekedMessage::default()
    }
}
