// Durable tasks on the Danube message broker. `danube-tasks/testing` has a context and a broker for tests.

/// <reference lib="esnext.disposable" preserve="true" />

export { Client } from "./client.js";
export type {
  ClientOptions,
  PublishOptions,
  ResultOptions,
  ResumeOptions,
  ScheduleOptions,
  StartOptions,
} from "./client.js";
export type { DataType } from "./values/codec.js";
export { Context, type ParkOptions } from "./context.js";
export { currentTask } from "./current.js";
export type { Duration, Time } from "./values/duration.js";
export {
  ChildFailed,
  DanubeError,
  InvalidPayload,
  LeaseLost,
  NoResponder,
  OutputTooLarge,
  Parked,
  PermanentError,
  Refused,
  RequestFailed,
  ResponderLost,
  ResultExpired,
  StepFailed,
  StepRefused,
  TaskFailed,
  TimeoutError,
  WaitTimeout,
} from "./errors.js";
export type { TaskError } from "./errors.js";
export type { EventsOptions } from "./transport/events.js";
export type { StoredMessage } from "./message.js";
export { aroundHandler, aroundSubmit, type Middleware, type Submission } from "./middleware.js";
export type { Options, SubmitOptions } from "./values/options.js";
export type { ReaderVersion, SchemaVersion } from "./values/schema-options.js";
export { named, Queue, type QueueOptions, type TaskId, TaskName } from "./queue.js";
export type { Retried, RetryTaskOptions, ScheduleInfo } from "./messaging/admin.js";
export type { ListOptions, TaskPage } from "./messaging/listing.js";
export type { RequestOptions } from "./messaging/requests.js";
export { Retry, type RetryOptions } from "./retry.js";
export { run } from "./run.js";
export { reportToSentry, type SentrySdk } from "./sentry.js";
export type { AskOptions } from "./steps/asking.js";
export type { Child, DeferOptions, JoinOptions, ParentEnd } from "./steps/children.js";
export type { StepOptions } from "./steps/function.js";
export type { Winner } from "./steps/race.js";
export type { Signal, WaitOptions } from "./steps/waits.js";
export { Message, type SubscribeOptions, Subscription } from "./subscription.js";
export type { SubscriptionType } from "./values/subscribing.js";
export type { Attempt, Question, TaskEvent, TaskInfo, TaskState } from "./task.js";
export type { OutputEvent, OutputOptions, OutputUrlOptions } from "./messaging/task-output.js";
export type { SignalOptions, StepEntry } from "./messaging/task-steps.js";
export type { Logger } from "./transport/log.js";
export { worker, workflow } from "./worker.js";
export type { Worker, WorkerOptions, WorkflowOptions } from "./worker.js";
export type { Working } from "./workers/group.js";
