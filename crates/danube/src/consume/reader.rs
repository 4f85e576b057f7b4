//! Follows a topic from a position by polling, without a subscription, so it leaves no state on the
//! broker.
//!
//! Each partition's messages are returned once and in order.

use crate::channel::{self, Target, call};
use crate::compat::GROWTH_CHECK_INTERVAL;
use crate::failure::Failure;
use danube_core::{Offset, Position};
use danube_wire::proto::control::control_client::ControlClient;
use danube_wire::proto::control::{DescribeTopicRequest, PeekMessagesRequest, PeekedMessage};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Maximum number of messages per read request.
const READ_BATCH_MAX: u32 = 500;
/// Delay before polling again after empty or failed reads.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum consecutive retries of a failed read; enough to outlast a broker restart.
const FAILURES_MAX: u32 = 120;

/// Polls the partitions of a topic in round-robin order, tracking a position in each.
#[derive(Debug)]
pub struct PollingReader {
    control: ControlClient,
    topic: String,
    /// When the reader last looked for added partitions.
    checked_at: Instant,
    /// Partitions in polling order; the front one is next.
    partitions: VecDeque<Partition>,
    /// Messages fetched from one partition and not yet returned.
    ready: VecDeque<PeekedMessage>,
    /// Number of consecutive polls that returned no messages.
    empty_polls: usize,
    failures: u32,
}

#[derive(Debug)]
struct Partition {
    name: String,
    from: Position,
}

impl PollingReader {
    /// Looks up the topic's partitions and positions the reader at `from`.
    pub async fn open(
        broker: &Target,
        topic: &str,
        from: Position,
    ) -> Result<PollingReader, Failure> {
        let mut control = broker.session().control().await?;
        let request = DescribeTopicRequest { name: topic.to_owned() };
        let described = call(control.describe_topic(request)).await.map_err(|status| {
            channel::failure(&format!("topic `{topic}` cannot be read"), &status)
        })?;
        let partitions = described.partitions.into_iter().map(|partition| Partition {
            name: partition.name,
            from: match from {
                // Pin `latest` to the current end, so that messages between polls are not skipped.
                Position::Latest => Position::Offset(Offset(partition.next_offset)),
                from => from,
            },
        });
        let partitions = partitions.collect();
        Ok(PollingReader {
            control,
            topic: topic.to_owned(),
            checked_at: Instant::now(),
            partitions,
            ready: VecDeque::new(),
            empty_polls: 0,
            failures: 0,
        })
    }

    /// Waits for the next message. Cancel safe. Fails if the topic is deleted or the broker stays
    /// unreachable.
    pub async fn next(&mut self) -> Result<PeekedMessage, Failure> {
        loop {
            if let Some(message) = self.ready.pop_front() {
                return Ok(message);
            }
            if self.empty_polls >= self.partitions.len() {
                tokio::time::sleep(POLL_INTERVAL).await;
                self.empty_polls = 0;
            }
            self.add_new_partitions().await;
            let Some(partition) = self.partitions.front() else {
                return Err(Failure::refused("the topic has no partitions"));
            };
            let request = PeekMessagesRequest {
                name: partition.name.clone(),
                position: Some(partition.from.to_string()),
                subscription: None,
                limit: READ_BATCH_MAX,
            };
            match call(self.control.peek_messages(request)).await {
                Ok(response) => self.buffer_messages(response.messages),
                Err(status) if channel::is_retryable(&status) && self.failures < FAILURES_MAX => {
                    self.failures += 1;
                    self.empty_polls = self.partitions.len();
                }
                Err(status) => {
                    let context = format!("topic `{}` cannot be read", partition.name);
                    return Err(channel::failure(&context, &status));
                }
            }
        }
    }

    /// Starts reading added partitions from their first message. A failed lookup is repeated later.
    async fn add_new_partitions(&mut self) {
        let is_partitioned = self.partitions.front().is_some_and(|first| first.name != self.topic);
        if !is_partitioned || self.checked_at.elapsed() < GROWTH_CHECK_INTERVAL {
            return;
        }
        let request = DescribeTopicRequest { name: self.topic.clone() };
        let described = call(self.control.describe_topic(request)).await.unwrap_or_default();
        self.checked_at = Instant::now();
        for found in described.partitions {
            if self.partitions.iter().all(|partition| partition.name != found.name) {
                self.partitions.push_back(Partition { name: found.name, from: Position::Earliest });
            }
        }
    }

    /// Buffers the messages read from the front partition and moves that partition to the back.
    fn buffer_messages(&mut self, messages: Vec<PeekedMessage>) {
        self.failures = 0;
        self.empty_polls = if messages.is_empty() { self.empty_polls + 1 } else { 0 };
        if let Some(mut partition) = self.partitions.pop_front() {
            if let Some(last) = messages.last() {
                partition.from = Position::Offset(Offset(last.offset).next());
            }
            self.partitions.push_back(partition);
        }
        self.ready = messages.into();
    }
}
