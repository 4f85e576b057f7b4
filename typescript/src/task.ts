// The state, history and result of a task, as the broker reports them.

import { ResultExpired, type TaskError, TaskFailed } from "./errors.js";
import type { Content, Task } from "./transport/wire.js";
import { bytesOf, decode } from "./values/codec.js";
import type { IntegerReader } from "./values/json.js";
import { reasonOf, REFUSALS, REQUEST_FAILED } from "./workers/outcome.js";

const UNFINISHED = ["running", "parked", "retrying", "waiting", "delayed"] as const;
/** The error types of a discarded task that may have succeeded. */
const UNKNOWN_OUTCOMES = ["Forgotten", "Lost", "QueueDeleted"];

export type TaskState =
  | (typeof UNFINISHED)[number]
  | "blocked"
  | "dead_lettered"
  | "dropped"
  | "discarded"
  | "cancelled"
  | "duplicate"
  | "done";

/** A delivery that has ended. */
export interface Attempt {
  number: number;
  worker: string;
  started: Date | undefined;
  ended: Date | undefined;
  error: TaskError | undefined;
}

/** Something that has happened to a task and is not an attempt. */
export interface TaskEvent {
  /** The kind of event: `parked`, `answered`, `timed_out`, `cancelled`, `unblocked` or `retried`. */
  kind: string;
  at: Date;
  /** The principal that caused the event. Empty for a timeout, and if it was not recorded. */
  principal: string;
  /** Depending on `kind`: a park's question, its answer, the reason, or the id of the retry. */
  detail: string;
  /** For a `parked` event, the worker that was running the task. That run began at `started`. */
  worker: string;
  started: Date | undefined;
}

/** An open question of `ctx.ask`. Answer it with `client.signal(task, question.signal, true)`. */
export interface Question {
  signal: string;
  /** A long text is shortened. It is empty if the texts of other questions have left no room. */
  text: string;
}

/** The state of a task in one subscription. Only `Client.get` fills `result`, `history` and `events`. */
export interface TaskInfo {
  id: string;
  subscription: string;
  state: TaskState;
  detail: string;
  worker: string;
  attempts: number;
  status: string;
  root: string;
  parent: string;
  /** The task that continues this one after a retry, or "". */
  retriedAs: string;
  /** The failed task that this one continues, or "". */
  retryOf: string;
  error: TaskError | undefined;
  result: unknown;
  history: Attempt[];
  /** The id of the task that runs instead of this duplicate. */
  duplicateOf?: string;
  /** What has happened to the task besides its attempts, such as parks and retries. Absent if nothing has. */
  events?: TaskEvent[];
  /** Present if the task is parked with a yes-or-no question. */
  yesOrNo?: boolean;
  /** Present if the task is parked because its replay has left its recorded path. `detail` has the reason. */
  heldSince?: Date;
  /** Identifies the present wait of a parked task, for `Client.resume`. */
  waitId?: string;
  /** The task's fairness key, or else its routing key. Absent if it has neither. */
  key?: string;
  /** The names of the signals that the task waits for. Absent if there are none. */
  signals?: string[];
  /** The open questions of a parked task. Absent if there are none. */
  questions?: Question[];
  /** Present if the task waits for more signals than `signals` lists. */
  hasUnnamedSignals?: boolean;
  /** The name under which the task was started, if any. */
  taskName?: string;
  /** The id of the successor that the task has started with `continueWith`, if any. */
  continuedAs?: string;
  /** For a successor, the id of the first task of its chain. */
  firstTask?: string;
  /** How many signals of each name a finished task has neither taken nor passed on. Absent if there are none. */
  untakenSignals?: Record<string, number>;
}

export function hasEnded(task: Task): boolean {
  return !UNFINISHED.some((state) => state === task.state);
}

export function infoOf(task: Task, readInteger: IntegerReader): TaskInfo {
  const { id, subscription, detail, worker, attempts, status, root, parent } = task;
  const stored = storedError(task.result);
  const time = (unixMs: number) => (unixMs ? new Date(unixMs) : undefined);
  const events = (task.events ?? []).map((past) => ({ ...past, at: new Date(past.at), started: time(past.started) }));
  return {
    id,
    subscription,
    state: task.state as TaskState,
    detail,
    worker,
    attempts,
    status,
    root,
    parent,
    retriedAs: task.retried_as,
    retryOf: task.retry_of,
    error: stored ?? task.error,
    result: task.result && !stored ? valueOrBytes(task.result, readInteger) : null,
    history: task.history.map((past) => ({
      ...past,
      started: time(past.started),
      ended: time(past.ended),
      error: past.error,
    })),
    ...(events.length > 0 && { events }),
    ...(task.duplicate_of && { duplicateOf: task.duplicate_of }),
    ...(!!task.held_since && { heldSince: new Date(task.held_since) }),
    ...(task.wait_id && { waitId: task.wait_id }),
    ...(task.yes_or_no && { yesOrNo: true }),
    ...(task.key && { key: task.key }),
    ...(task.signals && { signals: task.signals }),
    ...(!!task.questions?.length && { questions: task.questions.map(({ signal, text = "" }) => ({ signal, text })) }),
    ...(task.has_unnamed_signals && { hasUnnamedSignals: true }),
    ...(task.task_name && { taskName: task.task_name }),
    ...(task.continued_as && { continuedAs: task.continued_as }),
    ...(task.first_task && { firstTask: task.first_task }),
    ...(task.untaken_signals && { untakenSignals: task.untaken_signals }),
  };
}

/** Returns the result of a task that has ended, or throws why it has none. */
export function resultOf(task: Task, readInteger: IntegerReader): unknown {
  const { id, state, detail, result } = task;
  const isUnknown = state === "discarded" && UNKNOWN_OUTCOMES.includes(task.error?.type ?? "");
  if (state !== "done" && !isUnknown) {
    const error = task.error ?? { type: "", message: detail, traceback: "" };
    const reason = state === "cancelled" || state === "duplicate" ? detail : reasonOf(error);
    throw new TaskFailed(`task ${id} ended as ${state}${reason && `: ${reason}`}`, id, state, error, task.duplicate_of);
  }
  if (isUnknown || task.is_expired)
    throw new ResultExpired(
      `the result of task ${id} is no longer kept; ${detail || "raise the queue's `keep_finished`"}`,
    );
  if (!result) return null;
  const error = storedError(result);
  if (!error) return decode(result, result.content_type, readInteger);
  const reason = REFUSALS.has(result.content_type) ? error.message : `the request failed: ${reasonOf(error)}`;
  throw new TaskFailed(`task ${id} is done, but ${reason}`, id, state, error);
}

/** Returns the error that a worker stored in place of a result. */
export function storedError(result: Content | undefined): TaskError | undefined {
  if (result?.content_type === REQUEST_FAILED)
    return (valueOrBytes(result, Number) as { error?: TaskError } | null)?.error;
  const type = result && REFUSALS.get(result.content_type);
  return type ? { type, message: result.text ?? "", traceback: "" } : undefined;
}

function valueOrBytes(result: Content, readInteger: IntegerReader): unknown {
  try {
    return decode(result, result.content_type, readInteger);
  } catch {
    return bytesOf(result);
  }
}
