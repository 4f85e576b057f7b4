//! Test helper that unwraps the local stream of a consumer.

use danube_broker_cluster::gateway::relay::RoutedMessages;
use danube_broker_topics::topic::ConsumerStream;

pub(super) trait LocalMessages {
    /// Returns the consumer's stream on a standalone broker.
    fn into_local(self) -> ConsumerStream;
}

impl LocalMessages for RoutedMessages {
    fn into_local(self) -> ConsumerStream {
        match self {
            RoutedMessages::Local(stream) => stream,
            RoutedMessages::Relayed(_) => panic!("the stream is relayed from another broker"),
        }
    }
}
