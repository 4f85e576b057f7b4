//! The service `danube.task.v1.TaskAdmin`, with which applications retry tasks and pause queues.
//!
//! Calls are not forwarded to the queue's owner. Retrying a task makes further RPCs, each of which
//! is routed, authorized and audited as the caller's own.

use crate::{Admin, pause};
use danube_broker_access::guard::CallContext;
use danube_broker_api::dispatch::Method;
use danube_broker_api::tasks::TaskService;
use danube_broker_api::{CallFuture, adapter};
use danube_core::task::{TaskId, TaskRef};
use danube_core::{Fault, FaultKind};
use danube_wire::proto::task::task_admin_server::TaskAdmin;
use danube_wire::proto::{control, task as proto};
use danube_wire::task_retry::{self, RetryCalls, RetryRefusal};

#[derive(Clone)]
pub struct TaskAdminService {
    pub admin: Admin,
    pub tasks: TaskService,
    /// Whether this service refuses all calls. Set on the client port if access to the admin port
    /// is all that distinguishes operators from clients.
    pub is_closed: bool,
}

/// The service type that the RPC macros implement methods for.
type This = TaskAdminService;

/// The methods that the gRPC service shares with the HTTP API.
impl TaskAdminService {
    pub fn retry_task<'a>(
        &'a self,
        context: &'a CallContext,
        request: proto::RetryTaskRequest,
    ) -> CallFuture<'a, proto::RetryTaskResponse> {
        const METHOD: Method = Method::of("TaskAdmin", "retry_task");
        let handler = move |_, request| self.retry(context, request);
        let retried = self.admin.dispatcher.local(&METHOD, context, request, handler);
        Box::pin(async move { Ok(retried.await?) })
    }

    pub fn set_queue_paused<'a>(
        &'a self,
        context: &'a CallContext,
        request: proto::SetQueuePausedRequest,
    ) -> CallFuture<'a, proto::SetQueuePausedResponse> {
        const METHOD: Method = Method::of("TaskAdmin", "set_queue_paused");
        let proto::SetQueuePausedRequest { topic, subscription, is_paused } = request;
        let request = control::SetPausedRequest { topic, subscription, is_paused };
        let handler = move |caller, request| async move {
            self.check_open()?;
            pause::set(&self.admin.deps, caller, request).await
        };
        let changed = self.admin.dispatcher.local(&METHOD, context, request, handler);
        Box::pin(async move {
            changed.await?;
            Ok(proto::SetQueuePausedResponse {})
        })
    }

    fn check_open(&self) -> Result<(), Fault> {
        if self.is_closed {
            return Err(Fault::precondition(
                "this broker has --admin-addr and no authentication, so only its admin port \
                 retries tasks and pauses queues; use danube ctl, or enable authentication",
            ));
        }
        Ok(())
    }

    async fn retry(
        &self,
        context: &CallContext,
        request: proto::RetryTaskRequest,
    ) -> Result<proto::RetryTaskResponse, Fault> {
        self.check_open()?;
        let task: TaskRef = request.task.parse()?;
        let lookup = proto::ListTasksRequest { task: task.to_string(), ..Default::default() };
        let found = self.tasks.list_tasks(context, lookup).await?;
        let Some(row) = found.tasks.first() else {
            return Err(if found.gaps.is_empty() {
                Fault::not_found(format!("there is no task `{task}`"))
            } else {
                Fault::retry(format!("task `{task}` cannot be read: {}", found.gaps.join("; ")))
            });
        };
        let id: TaskId = row.id.parse()?;
        let calls = CallerRpcs { service: self, context, id: &id };
        let mut response = task_retry::retry(&calls, &id, found, request).await?;
        if response.has_expired_steps {
            let warning = "its steps have expired, so they all run again";
            response.plan.get_or_insert_default().warnings.push(warning.to_owned());
        }
        Ok(response)
    }
}

impl TaskAdmin for TaskAdminService {
    adapter!(retry_task, proto::RetryTaskRequest => proto::RetryTaskResponse);
    adapter!(set_queue_paused, proto::SetQueuePausedRequest => proto::SetQueuePausedResponse);
}

/// Makes the RPCs of one retry with the credentials of its caller.
struct CallerRpcs<'a> {
    service: &'a TaskAdminService,
    context: &'a CallContext,
    id: &'a TaskId,
}

impl RetryCalls for CallerRpcs<'_> {
    type Error = Fault;

    async fn unblock(&self, request: proto::UnblockTaskRequest) -> Result<proto::Changed, Fault> {
        Ok(self.service.tasks.unblock_task(self.context, request).await?)
    }

    async fn replay(
        &self,
        request: control::ReplayDeadLettersRequest,
    ) -> Result<control::ReplayDeadLettersResponse, Fault> {
        Ok(self.service.admin.replay_dead_letters(self.context, request).await?)
    }

    fn is_not_found(error: &Fault) -> bool {
        error.kind == FaultKind::NotFound
    }

    fn refuse(&self, refusal: RetryRefusal) -> Fault {
        Fault::precondition(format!("task `{}` cannot be retried: {refusal}", self.id))
    }
}
