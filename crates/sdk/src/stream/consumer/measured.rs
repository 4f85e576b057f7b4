//! Drives a consumer's receive and ack path without a network, for the `path` benchmark.

use super::ranges::DeliveryRanges;
use super::stream_consumer::{DeliveryQueue, StreamConsumer};
use super::supervisor::{ConsumerSpec, ConsumerSupervisor};
use crate::connection::ClientOptions;
use crate::stream::broker_stream::BrokerStream;
use crate::stream::cluster::{BrokerRoute, ClusterConnections};
use bytes::{Bytes, BytesMut};
use danube_core::{Offset, WallMs};
use danube_wire::proto::stream::{Credit, Joined, OpenConsumer, Settled};
use danube_wire::record::Record;
use danube_wire::stream::{ClientFrame, Delivered, Deliveries, EncodedMessages, Message};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

/// A benchmark driver: a consumer of one topic with a pre-encoded batch of messages to receive.
#[derive(Debug)]
pub(crate) struct ReceiveDriver {
    supervisor: Arc<ConsumerSupervisor>,
    consumer: Arc<StreamConsumer>,
    queue: Arc<DeliveryQueue>,
    /// Encoded messages, as they would be in the connection's receive buffer.
    received: EncodedMessages,
    offset: u64,
}

impl ReceiveDriver {
    pub(crate) fn new(batch: u32, payload: &Bytes) -> ReceiveDriver {
        let mut out = BytesMut::new();
        let publish_time = WallMs(1_700_000_000_000);
        let message = Message { payload, publish_time, ..Message::default() };
        (0..batch).for_each(|_| EncodedMessages::put(&mut out, &message));
        let received = EncodedMessages::new(out.freeze(), batch);

        let url = "http://127.0.0.1:6650".to_owned();
        let stream = BrokerStream::new(BrokerRoute::direct(&url));
        let cluster = ClusterConnections::new(url, ClientOptions::default());
        let credit = Credit { consumer: 0, messages: batch, bytes: u64::MAX };
        let open = OpenConsumer::default();
        let ack_linger = Duration::ZERO;
        let (supervisor, _) = ConsumerSupervisor::new(
            &cluster,
            ConsumerSpec { leases: None, open, credit, ack_linger },
            Vec::new(),
        );
        let consumer =
            stream.add_consumer(|number| StreamConsumer::new(number, &stream, &supervisor));
        let consumer = consumer.expect("the stream is open");
        let queue = consumer
            .joined(Joined { queue: 1, ..Joined::default() })
            .expect("a nonzero queue number creates a queue");
        consumer.collect(Instant::now(), &mut ClientFrame::default());
        ReceiveDriver { supervisor, consumer, queue, received, offset: 0 }
    }

    pub(crate) fn round(&mut self) -> usize {
        let bytes = self.received.bytes();
        let messages = (self.offset..).zip(self.received.ranges()).map(|(offset, range)| {
            let record =
                Record::parse_body(bytes.slice(range)).expect("the benchmark encoded this record");
            Delivered::new(Offset(offset), 1, record)
        });
        let messages = messages.collect();
        self.queue.delivered(
            Deliveries { queue: 1, epoch: 1, lease_ms: 30_000, messages },
            Instant::now(),
        );
        self.offset += u64::from(self.received.count());

        let mut context = Context::from_waker(Waker::noop());
        let mut payload_bytes = 0;
        while let Poll::Ready(Some(message)) = self.supervisor.prefetch().poll_next(1, &mut context)
        {
            let message = message.expect("received");
            payload_bytes += message.payload().len();
            drop(message.queue.ack(DeliveryRanges::one(message.range())));
        }
        let mut frame = ClientFrame::default();
        self.consumer.collect(Instant::now(), &mut frame);
        let [settle] = &frame.rest.settles[..] else { panic!("expected exactly one settlement") };
        assert_eq!(settle.acks.len(), 1, "one range");
        self.queue.settled(Settled { queue: 1, id: settle.id, ..Settled::default() }, Vec::new());
        payload_bytes
    }
}
