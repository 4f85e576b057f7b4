//! The `danube.task.v1` gRPC service, which inspects and controls tasks outside of their delivery.
//! It is served to both clients and administrators.

pub(crate) mod cancel;
mod create_queue;
mod deps;
mod history;
mod list;
mod park;
mod probe;
mod results;
mod row;
mod schedule;

use crate::dispatch::Dispatcher;
use crate::dispatch::{scatter_gather, unary, unary_with_caller};
use danube_wire::proto::task as proto;
use danube_wire::proto::task::tasks_server::{Tasks, TasksServer};
pub use deps::TaskDeps;
use std::sync::Arc;

#[derive(Clone)]
pub struct TaskService {
    pub dispatcher: Dispatcher,
    pub deps: Arc<TaskDeps>,
}

pub fn server(dispatcher: Dispatcher, deps: &Arc<TaskDeps>) -> TasksServer<TaskService> {
    TasksServer::new(TaskService { dispatcher, deps: Arc::clone(deps) })
}

/// The service type that the RPC macros implement methods for.
type This = TaskService;

impl Tasks for TaskService {
    unary!("Tasks", create_queue, create_queue::call, proto::CreateQueueRequest => proto::CreateQueueResponse);
    scatter_gather!("Tasks", list_tasks, list::call, proto::ListTasksRequest => proto::ListTasksResponse, list::keep_request, list::merge);
    unary!("Tasks", get_results, results::call, proto::GetResultsRequest => proto::GetResultsResponse);
    unary!("Tasks", cancel_tasks, cancel::call, proto::CancelTasksRequest => proto::CancelTasksResponse);
    unary!("Tasks", park_task, park::park, proto::ParkTaskRequest => proto::Changed);
    unary!("Tasks", resume_task, park::resume, proto::ResumeTaskRequest => proto::Changed);
    unary!("Tasks", unblock_task, park::unblock, proto::UnblockTaskRequest => proto::Changed);
    unary!("Tasks", probe_task, probe::call, proto::ProbeTaskRequest => proto::ProbeTaskResponse);
    unary_with_caller!("Tasks", set_schedule, schedule::set, proto::SetScheduleRequest => proto::SetScheduleResponse);
    unary!("Tasks", list_schedules, schedule::list, proto::ListSchedulesRequest => proto::ListSchedulesResponse);
}
