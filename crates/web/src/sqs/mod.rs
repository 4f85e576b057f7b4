//! The Amazon SQS API in its JSON protocol. A queue is a topic that has the subscription `sqs`.

mod address;
mod batch;
mod call;
mod error;
mod inspect;
mod labels;
mod manage;
mod message_attributes;
mod params;
mod queue;
mod queue_attributes;
mod receive;
mod send;
mod settle;
#[cfg(test)]
mod tests;

use crate::backend::Backend;
use axum::extract::Request;
use axum::response::Response;
use call::Call;
use danube_core::Fault;
use error::{ErrorCode, SqsError, json_response};
use futures::FutureExt;
use params::Params;
use serde_json::Value;
use settle::Operation;

/// Answers a request that has the header `X-Amz-Target: AmazonSQS.*`.
pub(crate) async fn handle(backend: &Backend, request: Request) -> Response {
    match dispatch(backend, request).await {
        Ok(body) => json_response(&body),
        Err(error) => error.into_response(),
    }
}

/// Returns `fault` in the form that SQS clients parse.
pub(crate) fn refusal(fault: Fault) -> Response {
    SqsError::from(fault).into_response()
}

async fn dispatch(backend: &Backend, request: Request) -> Result<Value, SqsError> {
    let (head, body) = request.into_parts();
    let call = &Call::new(backend, &head)?;
    let body = backend.read_body(&call.credentials, body).await?;
    let params = Params(body.json()?);
    let target = call.header("x-amz-target").unwrap_or_default();
    let action = match target.strip_prefix("AmazonSQS.").unwrap_or(target) {
        "SendMessage" => send::one(call, params).boxed(),
        "SendMessageBatch" => send::batch(call, params).boxed(),
        "ReceiveMessage" => receive::messages(call, params).boxed(),
        "DeleteMessage" => settle::one(call, params, Operation::Delete).boxed(),
        "DeleteMessageBatch" => settle::batch(call, params, Operation::Delete).boxed(),
        "ChangeMessageVisibility" => settle::one(call, params, Operation::ChangeVisibility).boxed(),
        "ChangeMessageVisibilityBatch" => {
            settle::batch(call, params, Operation::ChangeVisibility).boxed()
        }
        "CreateQueue" => manage::create(call, params).boxed(),
        "DeleteQueue" => manage::delete(call, params).boxed(),
        "PurgeQueue" => manage::purge(call, params).boxed(),
        "SetQueueAttributes" => manage::set_attributes(call, params).boxed(),
        "TagQueue" => manage::tag(call, params).boxed(),
        "UntagQueue" => manage::untag(call, params).boxed(),
        "GetQueueUrl" => inspect::url(call, params).boxed(),
        "GetQueueAttributes" => inspect::attributes(call, params).boxed(),
        "ListQueueTags" => inspect::tags(call, params).boxed(),
        "ListQueues" => inspect::queues(call, params).boxed(),
        "ListDeadLetterSourceQueues" => inspect::dead_letter_sources(call, params).boxed(),
        other => {
            return Err(ErrorCode::UnsupportedOperation
                .because(format!("Danube does not support the action `{other}`")));
        }
    };
    action.await
}
