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
mod outbox;
mod patterns;
mod producers;
mod refusal;
mod session;
#[cfg(test)]
mod tests;

use crate::answer::answer;
use crate::context::Context;
use crate::guard::{self, Pass};
use danube_wire::limit::REQUEST_LEN_MAX;
use danube_wire::proto::stream::ConsumeRequest;
use danube_wire::stream::{BrokerFrame, ClientFrames, ConsumeResponse, Serve, SessionServer};
use session::Incoming;
use std::sync::Arc;
use tonic::codegen::BoxStream;
use tonic::codegen::http::request::Parts;
use tonic::{Status, Streaming};

/// Who serves sessions.
#[derive(Clone)]
pub(crate) struct Sessions {
    context: Arc<Context>,
}

/// The server of `danube.stream.v1.Stream`, as a listener or a bench calls it.
pub(crate) fn server(context: Arc<Context>) -> Server {
    SessionServer::new(Sessions { context }, REQUEST_LEN_MAX)
}

/// What [`server`] makes.
pub(crate) type Server = SessionServer<Sessions>;

impl Sessions {
    /// Admits a call and counts it. Each producer and each topic in it is authorized later, on its own.
    fn admit(&self, method: &'static str, request: &Parts) -> Result<Pass, Status> {
        let pass = guard::admit_session(&self.context, request);
        Ok(answer(&self.context, "Stream", method, pass)?.into_inner())
    }
}

impl Serve for Sessions {
    type Frames = outbox::Frames;

    fn session(&self, request: &Parts, incoming: ClientFrames) -> Result<outbox::Frames, Status> {
        let (pass, incoming) = (self.admit("session", request)?, Incoming::Client(incoming));
        Ok(session::serve(Arc::clone(&self.context), pass, request.extensions.get(), incoming))
    }

    fn publish(
        &self,
        request: &Parts,
        requests: ClientFrames,
    ) -> Result<BoxStream<BrokerFrame>, Status> {
        Ok(adapter::publish::serve(
            &self.context,
            self.admit("publish", request)?,
            request,
            requests,
        ))
    }

    fn consume(
        &self,
        request: &Parts,
        requests: Streaming<ConsumeRequest>,
    ) -> Result<BoxStream<ConsumeResponse>, Status> {
        Ok(adapter::consume::serve(
            &self.context,
            self.admit("consume", request)?,
            request,
            requests,
        ))
    }
}
