//! `Stream/Publish`: the producer half of a native stream, with one such stream for each broker
//! that serves a producer.

use super::{Call, NativeStream, Responses, send, send_frame, spawn};
use crate::stream::deps::StreamDeps;
use crate::stream::frame_memory;
use crate::stream::outbox::refusal;
use crate::stream::reader::MEMBERS_MAX;
use crate::stream::refusal::Refused;
use danube_broker_access::guard::StreamAuthorization;
use danube_catalog::access::Permission;
use danube_wire::proto::stream as proto;
use danube_wire::stream::{BrokerFrame, ClientFrame, ClientFrames};
use futures::StreamExt;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::Status;
use tonic::codegen::BoxStream;
use tonic::codegen::http::request::Parts;

/// Identifies a native stream of the call: the URL of another broker, or `None` for this one.
type Owner = Option<Arc<str>>;

/// Serves an authenticated `Publish` call and returns its response stream.
pub(in crate::stream) fn serve(
    deps: &Arc<StreamDeps>,
    auth: StreamAuthorization,
    request: &Parts,
    requests: ClientFrames,
) -> Result<BoxStream<BrokerFrame>, Status> {
    let (call, local) = Call::start(deps, auth, request)?;
    Ok(spawn(|responses| async move {
        let (streams, routes, replies) = Default::default();
        let mut router = PublishRouter { call, responses, streams, routes, replies };
        router.add(None, local);
        let ended = router.read(requests).await;
        router.finish().await.and(ended)
    }))
}

struct PublishRouter {
    call: Call,
    responses: Responses<BrokerFrame>,
    streams: HashMap<Owner, mpsc::Sender<ClientFrame>>,
    /// The broker of each producer that is not local.
    routes: Arc<Mutex<HashMap<u32, Arc<str>>>>,
    /// One task for each native stream, which passes its replies to the client.
    replies: JoinSet<Result<(), Status>>,
}

impl PublishRouter {
    fn add(&mut self, owner: Owner, NativeStream { frames, mut replies }: NativeStream) {
        self.streams.insert(owner, frames);
        let responses = self.responses.clone();
        let routes = Arc::clone(&self.routes);
        self.replies.spawn(async move {
            while let Some(reply) = replies.next().await.transpose()? {
                for not_opened in reply.rest.refusals.iter().filter(|refusal| refusal.count == 0) {
                    routes.lock().remove(&not_opened.producer);
                }
                send(&responses, Ok(reply)).await;
            }
            Ok(())
        });
    }

    /// Dispatches requests until the client ends the call or a native stream ends. In the latter
    /// case, the client reconnects and resends its unacknowledged batches, as after a broker
    /// restart.
    async fn read(&mut self, mut requests: ClientFrames) -> Result<(), Status> {
        loop {
            tokio::select! {
                request = requests.next() => match request? {
                    Some(request) => self.dispatch(request).await?,
                    None => return Ok(()),
                },
                Some(ended) = self.replies.join_next() => {
                    let status = ended.ok().and_then(Result::err);
                    return Err(status.unwrap_or_else(stream_ended));
                }
            }
        }
    }

    /// Ends the native streams and waits until they have answered what is in flight.
    async fn finish(mut self) -> Result<(), Status> {
        self.streams.clear();
        let mut ended = Ok(());
        while let Some(stream) = self.replies.join_next().await {
            ended = ended.and(stream.unwrap_or_else(|_| Err(stream_ended())));
        }
        ended
    }

    /// Splits a request by broker. Consumer fields, which `PublishRequest` does not have, are
    /// dropped.
    async fn dispatch(&mut self, request: ClientFrame) -> Result<(), Status> {
        let _memory = frame_memory::charge(&self.call.requests, &request)?;
        let mut frames = HashMap::<Owner, ClientFrame>::new();
        let mut unreachable = HashMap::new();
        for mut open in request.rest.open_producers {
            // `PublishResponse` cannot carry `Located`.
            open.set_locate(proto::Locate::Never);
            self.routes.lock().remove(&open.producer);
            match self.route(&open.topic, &mut unreachable).await {
                Ok(owner) => {
                    self.remember(open.producer, &owner)?;
                    frames.entry(owner).or_default().rest.open_producers.push(open);
                }
                Err(refused) => {
                    let refusals = vec![refusal(open.producer, 0, 0, refused)];
                    let rest = proto::BrokerFrame { refusals, ..Default::default() };
                    send(&self.responses, Ok(BrokerFrame { rest, ..Default::default() })).await;
                }
            }
        }
        for batch in request.batches {
            let owner = self.routes.lock().get(&batch.producer).cloned();
            frames.entry(owner).or_default().batches.push(batch);
        }
        for close in request.rest.close_producers {
            let owner = self.routes.lock().remove(&close.producer);
            frames.entry(owner).or_default().rest.close_producers.push(close);
        }
        for (owner, frame) in frames {
            send_frame(&self.streams[&owner], frame).await;
        }
        Ok(())
    }

    /// Finds the native stream for `topic`, and opens it if there is none. A broker in
    /// `unreachable` is not tried again, so that one request waits for one timeout at most.
    async fn route(
        &mut self,
        topic: &str,
        unreachable: &mut HashMap<Arc<str>, Refused>,
    ) -> Result<Owner, Refused> {
        let url =
            self.call.client.remote_owner(&self.call.deps.gateway, topic, Permission::Produce);
        let owner: Owner = url.map(Arc::from);
        if let Some(url) = owner.as_ref().filter(|_| !self.streams.contains_key(&owner)) {
            if let Some(refused) = unreachable.get(url) {
                return Err(refused.clone());
            }
            let stream = self.call.open_remote(url).await.inspect_err(|refused| {
                unreachable.insert(Arc::clone(url), refused.clone());
            })?;
            self.add(owner.clone(), stream);
        }
        Ok(owner)
    }

    fn remember(&self, producer: u32, owner: &Owner) -> Result<(), Status> {
        let Some(url) = owner else { return Ok(()) };
        let mut routes = self.routes.lock();
        if routes.len() >= MEMBERS_MAX {
            return Err(Status::resource_exhausted(format!(
                "one stream can forward {MEMBERS_MAX} producers to other brokers; open another \
                 stream"
            )));
        }
        routes.insert(producer, Arc::clone(url));
        Ok(())
    }
}

fn stream_ended() -> Status {
    Status::unavailable("a session of this stream ended unexpectedly; connect again")
}
