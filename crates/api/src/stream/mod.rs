//! The native wire: `danube.stream.v1`, one session for everything of a client.
//!
//! A session has a task that reads what the client sends and a half that writes what the broker
//! answers; they share a small state and nothing else. What this leaves to others: every decision
//! about a message (the topic and the log take them), and the bytes of messages (`danube-wire`).
//!
//! Law: a session holds no more than its windows allow, ends when its client or the broker does, and says
//! why in words; what becomes of one topic touches nothing else in it.

mod adapter;
mod consumers;
mod deps;
mod outbox;
mod patterns;
mod producers;
mod refusal;
mod session;

use crate::answer::Dispatcher;
use crate::answer::answer;
use danube_broker_access::guard::{self, Pass};
use danube_wire::limit::REQUEST_LEN_MAX;
use danube_wire::proto::stream::ConsumeRequest;
use danube_wire::stream::{BrokerFrame, ClientFrames, ConsumeResponse, Serve, SessionServer};
pub use deps::SessionDeps;
use session::Incoming;
use std::sync::Arc;
use tonic::codegen::BoxStream;
use tonic::codegen::http::request::Parts;
use tonic::{Status, Streaming};

/// Who serves sessions.
#[derive(Clone)]
pub struct Sessions {
    dispatcher: Dispatcher,
    deps: Arc<SessionDeps>,
}

/// The server of `danube.stream.v1.Stream`, as a listener or a bench calls it.
pub fn server(dispatcher: Dispatcher, deps: Arc<SessionDeps>) -> Server {
    SessionServer::new(Sessions { dispatcher, deps }, REQUEST_LEN_MAX)
}

/// What [`server`] makes.
pub type Server = SessionServer<Sessions>;

impl Sessions {
    /// Admits a call and counts it. Each producer and each topic in it is authorized later, on its own.
    fn admit(&self, method: &'static str, request: &Parts) -> Result<Pass, Status> {
        let pass = guard::admit_session(&self.deps.access, request);
        Ok(answer(&self.dispatcher.metrics, "Stream", method, pass)?.into_inner())
    }
}

impl Serve for Sessions {
    type Frames = outbox::Frames;

    fn session(&self, request: &Parts, incoming: ClientFrames) -> Result<outbox::Frames, Status> {
        let (pass, incoming) = (self.admit("session", request)?, Incoming::Client(incoming));
        Ok(session::serve(Arc::clone(&self.deps), pass, request.extensions.get(), incoming))
    }

    fn publish(
        &self,
        request: &Parts,
        requests: ClientFrames,
    ) -> Result<BoxStream<BrokerFrame>, Status> {
        Ok(adapter::publish::serve(&self.deps, self.admit("publish", request)?, request, requests))
    }

    fn consume(
        &self,
        request: &Parts,
        requests: Streaming<ConsumeRequest>,
    ) -> Result<BoxStream<ConsumeResponse>, Status> {
        Ok(adapter::consume::serve(&self.deps, self.admit("consume", request)?, request, requests))
    }
}
