// Retries tasks, pauses queues and lists schedules.

import { DanubeError, Unavailable } from "../errors.js";
import type { Transport } from "../transport/transport.js";
import { taskPath, topicPath } from "../values/names.js";
import { checkNames, type Optional } from "../values/options.js";
import { resolveTask } from "./sessions.js";
import { listTasks } from "./trees.js";

export type RetryTaskOptions = Optional<{
  /** Runs this step and all later ones again. By default the task continues at its failure. */
  fromStep: string;
  fromStart: boolean;
  /** The steps that get new idempotency keys, because their effects were undone. */
  newKeys: readonly string[];
  /** Retries even if the dead letter was already retried or discarded. */
  again: boolean;
  subscription: string;
  /** By default a dead letter returns to the subscription in which it failed. With `false`, all subscriptions get it. */
  onlyFailedSubscription: boolean;
  /** Retries a named task although a later, finished task has its name. */
  takeName: boolean;
}>;

/** What a retry does with a failed task. Each list of steps has the first 50 names. */
export interface Retried {
  /** The id under which the task runs again. A task in the state `blocked` keeps its id. */
  newTask: string;
  subscription: string;
  /** The recorded steps that run again. */
  repeated: string[];
  repeatedCount: number;
  /** The steps that stay failed. */
  keptFailures: string[];
  /** The follow-up tasks of `ctx.defer` that have already run, and can run again when the retried task ends. */
  deferredAgain: string[];
  hasExpiredSteps: boolean;
  warnings: string[];
}

export interface ScheduleInfo {
  name: string;
  /** When the schedule fires, as human-readable text. */
  when: string;
  /** When the schedule fires next. Undefined if it is suspended, or never fires again. */
  next: Date | undefined;
}

interface RetryResponse {
  new_task: string;
  subscription: string;
  repeated: string[];
  repeated_count: number;
  kept_failures: string[];
  deferred_again: string[];
  has_expired_steps: boolean;
  warnings: string[];
}

/**
 * Retries a failed task. The request is sent only once, because a repeat could run the task twice. A read-only request
 * precedes it, to wait out any outage.
 */
export async function retryTask(transport: Transport, task: string, options: RetryTaskOptions): Promise<Retried> {
  checkNames(options, [
    "fromStep",
    "fromStart",
    "newKeys",
    "again",
    "subscription",
    "onlyFailedSubscription",
    "takeName",
  ]);
  const { id } = await resolveTask(transport, task, "ReadPayload");
  await listTasks(transport, { task: id });
  const body = JSON.stringify({
    from_step: options.fromStep,
    from_start: options.fromStart,
    new_keys: options.newKeys,
    again: options.again,
    subscription: options.subscription || undefined,
    only_failed_subscription: options.onlyFailedSubscription ?? true,
    take_name: options.takeName,
  });
  let response: RetryResponse;
  try {
    response = await transport.once(taskPath(id, "retry"), body, { timeoutMs: transport.timeoutMs });
  } catch (error) {
    if (!(error instanceof Unavailable)) throw error;
    throw new DanubeError(`the retry of task ${id} is not confirmed, and may still take effect; ${error.message}`);
  }
  for (const warning of response.warnings) transport.logger.warn(`the retry of task ${id}: ${warning}`);
  return {
    newTask: response.new_task,
    subscription: response.subscription,
    repeated: response.repeated,
    repeatedCount: response.repeated_count,
    keptFailures: response.kept_failures,
    deferredAgain: response.deferred_again,
    hasExpiredSteps: response.has_expired_steps,
    warnings: response.warnings,
  };
}

export async function setPaused(
  transport: Transport,
  topic: string,
  options: Optional<{ subscription: string }>,
  isPaused: boolean,
): Promise<void> {
  checkNames(options, ["subscription"]);
  const subscription = options.subscription || undefined;
  await transport.call(topicPath(topic, "pause"), { subscription, is_paused: isPaused });
}

export async function listSchedules(transport: Transport, topic: string): Promise<ScheduleInfo[]> {
  const path = topicPath(topic, "schedules");
  const { schedules } = await transport.call<{ schedules: { name: string; when: string; next: number }[] }>(path);
  return schedules.map(({ name, when, next }) => ({ name, when, next: next ? new Date(next) : undefined }));
}
