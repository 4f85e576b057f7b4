//! A pull as a request to a topic's actor.
//!
//! The caller keeps the time. It gives up by dropping its future, and then takes nothing.

use super::TopicHandle;
use super::message::{Reply, TopicMessage};
use super::ownership::OwnershipCheck;
use super::tasks::TaskCall;
use danube_broker_access::shares::Holder;
use danube_broker_access::token_ref::TokenRef;
use danube_broker_access::workers::Puller;
use danube_core::delivery::{AttemptTerms, LeaseReceipt, PullDemand};
use danube_core::name::ConsumerName;
use danube_core::{Fault, SubscriptionName};
use danube_wire::record::Record;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use tokio::sync::oneshot;

/// The name of the consumer that all pulls of a subscription are.
pub(super) const PULL_NAME: &str = "pull";

/// Identifies the caller of a pull request that leases messages.
#[derive(Clone)]
pub struct PullOrigin {
    /// The caller whose memory share is charged for the messages that the subscription reads ahead.
    pub holder: Holder,
    /// The token whose revocation releases the leases.
    pub token: Option<TokenRef>,
    /// The worker name that the status of each leased task shows.
    pub worker: Option<ConsumerName>,
    /// The worker's entry in the list of workers, if it has one.
    pub puller: Option<Arc<Puller>>,
}

pub(crate) struct PullCall {
    /// The caller whose memory share is charged for the subscription's read-ahead. Set if the call
    /// takes messages.
    pub(super) holder: Option<Holder>,
    pub(super) token: Option<TokenRef>,
    pub(super) worker: Option<ConsumerName>,
    pub(super) puller: Option<Arc<Puller>>,
    /// Whether the call only reports that `worker` has stopped.
    pub(super) leaves: bool,
    pub(super) demand: PullDemand,
    /// Whether the response must wait for a message.
    pub(super) waits: bool,
    /// Receives the leased messages, or `None` if none is available. A request for 0 messages gets
    /// an empty batch if any is available.
    pub(super) reply: Reply<Option<PulledBatch>>,
    /// Lets other threads check whether the caller is still waiting for `reply`.
    pub(super) caller: Weak<()>,
}

pub struct PulledMessage {
    pub receipt: LeaseReceipt,
    pub lease_ms: u64,
    pub terms: AttemptTerms,
    pub record: Record,
}

/// Leased messages on their way to a client. Dropping the batch releases them, and counts no
/// attempt.
#[derive(Default)]
pub(crate) struct PulledBatch {
    pub(super) messages: Vec<PulledMessage>,
    pub(super) release: Option<Release>,
}

type Release = Box<dyn FnOnce(Vec<LeaseReceipt>) + Send + Sync>;

impl Drop for PulledBatch {
    fn drop(&mut self) {
        if let Some(release) = self.release.take().filter(|_| !self.messages.is_empty()) {
            release(self.messages.iter().map(|message| message.receipt).collect());
        }
    }
}

/// The response to a pull. The channel closes if the actor stops or the subscription is removed.
pub(crate) struct PendingPull {
    response: oneshot::Receiver<Result<Option<PulledBatch>, Fault>>,
    _caller: Arc<()>,
}

impl Future for PendingPull {
    type Output = Result<Result<Option<PulledBatch>, Fault>, oneshot::error::RecvError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.response).poll(cx)
    }
}

impl TopicHandle {
    pub(crate) async fn begin_pull(
        &self,
        origin: Option<PullOrigin>,
        subscription: SubscriptionName,
        demand: PullDemand,
        waits: bool,
    ) -> Result<PendingPull, Fault> {
        let (reply, response) = oneshot::channel();
        let (holder, token, worker, puller) = match origin {
            Some(origin) => (Some(origin.holder), origin.token, origin.worker, origin.puller),
            None => (None, None, None, None),
        };
        let awaited = Arc::new(());
        let caller = Arc::downgrade(&awaited);
        let call =
            PullCall { holder, token, worker, puller, leaves: false, demand, waits, reply, caller };
        let call = TaskCall::Pull { subscription, call };
        self.send(TopicMessage::Tasks(Box::new(call))).await?;
        Ok(PendingPull { response, _caller: awaited })
    }

    /// Reports that `worker` will not pull again.
    ///
    /// # Errors
    /// The topic has stopped, or does not take pulls for the subscription.
    pub async fn leave_pulls(
        &self,
        subscription: SubscriptionName,
        worker: ConsumerName,
    ) -> Result<(), Fault> {
        let (reply, response) = oneshot::channel();
        let demand = PullDemand::default();
        let worker = Some(worker);
        let call = PullCall {
            holder: None,
            token: None,
            worker,
            puller: None,
            leaves: true,
            demand,
            waits: false,
            reply,
            caller: Weak::new(),
        };
        self.send(TopicMessage::Tasks(Box::new(TaskCall::Pull { subscription, call }))).await?;
        response.await.unwrap_or(Ok(None)).map(drop)
    }

    /// Takes the messages out of `batch` once no other broker can have taken over the topic.
    pub(crate) async fn accept_pulled(
        &self,
        mut batch: PulledBatch,
    ) -> Result<Vec<PulledMessage>, Fault> {
        if let Some(mut check) =
            OwnershipCheck::of(&self.0.deps, self.0.topic.id, self.0.topic.epoch)
        {
            poll_fn(|cx| {
                if check.is_confirmed(cx) {
                    return Poll::Ready(Ok(()));
                }
                if check.has_left() {
                    let why =
                        format!("topic `{}` has left this broker; try again", self.0.topic.name);
                    return Poll::Ready(Err(Fault::retry(why)));
                }
                Poll::Pending
            })
            .await?;
        }
        Ok(std::mem::take(&mut batch.messages))
    }
}
