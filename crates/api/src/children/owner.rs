//! Serves the requests to publish and watch child tasks, on the broker that owns their partition.
//! The requests come from the supervisor of the parent tasks.
//!
//! Requests for child tasks skip authorization and quotas, which were checked when the parent's
//! spawn was recorded. They count against the resource shares of the parents' namespace.

use crate::queues::{InternalCalls, Message, Source};
use crate::tasks::{self, TaskDeps};
use danube_broker_access::guard::Caller;
use danube_broker_access::shares::Holder;
use danube_broker_cluster::ChildCalls;
use danube_core::{Fault, FaultKind, ProducerId, TopicName};
use danube_wire::peer::{PublishChildren, PublishedChild, PublishedChildren, WatchChildren};
use danube_wire::proto::task::{GetResultsRequest, GetResultsResponse};
use danube_wire::unary::Message as _;
use futures::future::BoxFuture;
use std::sync::Arc;

pub(super) struct ChildOwner {
    pub queues: InternalCalls,
    pub tasks: Arc<TaskDeps>,
}

fn holder_of(parents: &str) -> Result<Holder, Fault> {
    Ok(Holder::Namespace(TopicName::parse(parents)?.namespace()))
}

impl ChildOwner {
    /// Returns whether `partition` has already stored sequence number `number`, or a later one,
    /// from the request's producer.
    fn has_stored(&self, partition: &TopicName, request: &PublishChildren, number: u64) -> bool {
        let view = self.tasks.catalog.view();
        let Some(topic) = view.topic(partition) else { return false };
        let Ok(log) = self.tasks.topics.log_of(partition, topic) else { return false };
        let last = log.sequences().last(ProducerId::of_broker(&request.producer));
        last.is_some_and(|(last, _)| number <= last)
    }
}

impl ChildCalls for ChildOwner {
    fn publish<'a>(
        &'a self,
        partition: &'a TopicName,
        request: &'a PublishChildren,
    ) -> BoxFuture<'a, Result<PublishedChildren, Fault>> {
        Box::pin(async move {
            let holder = holder_of(&request.parents)?;
            let numbered = request.children.iter().map(|(sequence, encoded)| {
                let message = Message::decode(encoded.clone());
                Ok((*sequence, message.map_err(|_| Fault::invalid("a child is malformed"))?))
            });
            let numbered = numbered.collect::<Result<_, Fault>>()?;
            let source = if request.is_deferred {
                Source::Deferred
            } else if request.is_trusted {
                Source::Children
            } else {
                Source::Client
            };
            let published = self.queues.publish_numbered(
                &holder,
                partition,
                &request.producer,
                source,
                numbered,
            );
            // A deferred task's publish is retried even after a permanent error. The exception is a
            // task that is already stored, at an offset that the partition no longer remembers.
            let may_refuse =
                |number| !request.is_deferred || self.has_stored(partition, request, number);
            let results = published.await?.into_iter().zip(request.children.keys());
            let children = results.map(|(result, number)| match result {
                Ok(id) => Ok(PublishedChild { offset: Some(id.offset.0), refusal: String::new() }),
                Err(fault) if is_permanent(&fault) && may_refuse(*number) => {
                    Ok(PublishedChild { offset: None, refusal: fault.message })
                }
                Err(fault) => Err(fault),
            });
            Ok(PublishedChildren { children: children.collect::<Result<_, _>>()? })
        })
    }

    fn watch<'a>(
        &'a self,
        partition: &'a TopicName,
        request: &'a WatchChildren,
    ) -> BoxFuture<'a, Result<GetResultsResponse, Fault>> {
        Box::pin(async move {
            let caller = Caller::broker_for(holder_of(&request.parents)?);
            let request = GetResultsRequest {
                topic: partition.to_string(),
                offsets: request.offsets.clone(),
                wait_ms: u64::MAX,
                ..GetResultsRequest::default()
            };
            tasks::wait_for_ends(&self.tasks, caller, request).await
        })
    }
}

fn is_permanent(fault: &Fault) -> bool {
    matches!(fault.kind, FaultKind::Invalid | FaultKind::Precondition | FaultKind::Denied)
}
