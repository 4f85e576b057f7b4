// The definition of a worker: a handler, its queue and its options.

import type { Context } from "./context.js";
import { InvalidPayload } from "./errors.js";
import { DEFAULT_SUBSCRIPTION, type Given, named, Queue, type TaskName } from "./queue.js";
import { OuterScopes } from "./steps/outer-scopes.js";
import { codeOf } from "./steps/code-digest.js";
import { RecentHolds, type WorkflowPolicy } from "./steps/policy.js";
import { callersOf, stepNamesOf } from "./steps/source-names.js";
import { checkPositive, checkTryOptions } from "./steps/tries.js";
import { checkDataType, type DataType } from "./values/codec.js";
import type { Duration, Time } from "./values/duration.js";
import { topicName } from "./values/names.js";
import { checkNames, checkWhole, type Optional } from "./values/options.js";
import { checkReaderVersion, type ReaderVersion } from "./values/schema-options.js";
import { subscribingOf, type SubscriptionType } from "./values/subscribing.js";

/** The broker's limit on the leases of a subscription. */
export const LEASES_MAX = 10_000;

type TaskOptions<T = unknown> = Optional<{
  /** Tasks that run at a time in this process. The default is 1. */
  concurrency: number;
  /** Workers with the same subscription share the tasks. On a task queue, the default is "workers". */
  subscription: string;
  /** Redeliveries after the first attempt. An operator's failure policy overrides this and `backoff`. */
  retries: number;
  /** The delay before the first redelivery, which then doubles. */
  backoff: Duration;
  /** The time limit of one attempt. In a workflow, that of each try of a step. */
  timeout: Duration;
  /** How long a task stays with this worker without a renewal. The default is the subscription's ack timeout. */
  lease: Duration;
  storeResult: boolean;
  /** Checks the data before the handler runs. A mismatch fails the task without a retry. */
  dataType: DataType<T>;
  /** The version of their schema as which tasks are read. The default is the one that wrote each. */
  readerVersion: ReaderVersion;
}>;

type EventOptions = Optional<{
  /** The type of a new subscription, by default shared. If it is given, one of another type refuses the worker. */
  type: SubscriptionType;
  /** Where a new subscription starts: "earliest", "latest", an offset or a time. */
  start: number | Time;
  /** Patterns of the routing keys that this worker accepts, such as "eu-*". Needs the type "key_shared". */
  keyFilters: readonly string[];
}>;

export type WorkerOptions<T = unknown> = Optional<TaskOptions<T> & EventOptions>;

type ErrorOptions = Optional<{
  /**
   * With "hold", an error outside steps that has used up the retries holds the task until a deploy fixes it, and so
   * does a recorded value that does not fit its type. A `PermanentError`, such as `StepFailed`, still fails the task,
   * as does an error before anything is recorded. The default is "fail".
   */
  onError: "fail" | "hold";
}>;

export type WorkflowOptions<T = unknown> = WorkerOptions<T> & ErrorOptions;

/** Calling a worker with a context calls its handler. A client can submit a `T` to it, and gets an `R`. */
export interface Worker<R = unknown, T = unknown>
  extends Readonly<TaskOptions>, Readonly<EventOptions>, Readonly<ErrorOptions> {
  (ctx: Context): Promise<R>;
  /** Carries the data and result types for the compiler. It does not exist at run time. */
  "~types"?(data: T): R;
  /** The name of the handler function, or "anonymous". */
  readonly name: string;
  /** The handler, without the check of `dataType`. */
  readonly function: Handler<unknown, R>;
  readonly topic: string;
  readonly concurrency: number;
  readonly subscription: string;
  readonly storeResult: boolean;
  readonly isWorkflow: boolean;
  /** @internal */
  readonly policy: WorkflowPolicy | undefined;
  /** The options as they were given. */
  readonly options: Readonly<WorkerOptions> & Readonly<ErrorOptions>;
  /** Returns a reference to the task named `text` in this worker's queue. */
  named(text: string): TaskName<T, R>;
}

type Handler<T, R> = (ctx: Context<T>) => R | Promise<R>;
type Definition<T, R> = [Handler<T, R>] | [WorkflowOptions<T>, Handler<T, R>];

/**
 * Makes a function the worker of a topic, a pattern or a `Queue`. Its return value is the task's result. An exception
 * fails the attempt; for a request it is the reply instead.
 */
export function worker<T = unknown, R = unknown>(topic: string, handler: Handler<T, R>): Worker<R, T>;
export function worker<T = unknown, R = unknown>(
  topic: string,
  options: WorkerOptions<T>,
  handler: Handler<T, R>,
): Worker<R, T>;
export function worker<T, R>(queue: Queue<T, R>, handler: Handler<Given<T>, Given<R>>): Worker<R, T>;
export function worker<T, R>(
  queue: Queue<T, R>,
  options: WorkerOptions<Given<T>>,
  handler: Handler<Given<T>, Given<R>>,
): Worker<R, T>;
export function worker<T, R>(queue: string | Queue<T, R>, ...rest: Definition<T, R>): Worker<R, T> {
  return define(queue, rest, false);
}

/**
 * Like `worker`, for a handler with steps. If a replay diverges from the recorded steps, the task is put on hold before
 * it causes a side effect. Each step is retried by itself, with `retries`, `backoff` and `timeout` as its defaults, and
 * the handler sees only its value or a `StepFailed`.
 */
export function workflow<T = unknown, R = unknown>(topic: string, handler: Handler<T, R>): Worker<R, T>;
export function workflow<T = unknown, R = unknown>(
  topic: string,
  options: WorkflowOptions<T>,
  handler: Handler<T, R>,
): Worker<R, T>;
export function workflow<T, R>(queue: Queue<T, R>, handler: Handler<Given<T>, Given<R>>): Worker<R, T>;
export function workflow<T, R>(
  queue: Queue<T, R>,
  options: WorkflowOptions<Given<T>>,
  handler: Handler<Given<T>, Given<R>>,
): Worker<R, T>;
export function workflow<T, R>(queue: string | Queue<T, R>, ...rest: Definition<T, R>): Worker<R, T> {
  return define(queue, rest, true);
}

function define<T, R>(queue: string | Queue<T, R>, rest: Definition<T, R>, hasRules: boolean): Worker<R, T> {
  const [given, handler]: [WorkflowOptions<T>, Handler<T, R>] = rest.length === 1 ? [{}, rest[0]] : rest;
  if (typeof handler !== "function" || handler.constructor.name.includes("Generator")) {
    throw new TypeError("a handler is a function without `yield`: write worker(topic, options, (ctx) => ...)");
  }
  checkOptions(given);
  const topic = queue instanceof Queue ? queue.topic : queue;
  const options = queue instanceof Queue ? withQueue(given, queue) : given;
  // `danube-tasks worker` wraps a workflow to override its options. The wrapper keeps the workflow's rules for replays.
  const wrapped = isWorker(handler) ? handler.policy : undefined;
  const holdsOnError = options.onError === "hold";
  if (holdsOnError && !hasRules && !wrapped?.holdsOnError) throw new TypeError('onError: "hold" needs a `workflow`');
  const callers = hasRules ? callersOf(workflow) : [];
  const stepNames = hasRules ? stepNamesOf(handler, callers[0] ?? "") : [];
  const policy = hasRules
    ? {
        options: { ...options },
        names: stepNames,
        code: codeOf(String(handler), callers),
        outer: new OuterScopes(handler),
        source: String(handler),
        recentHolds: new RecentHolds(),
        holdsOnError,
      }
    : wrapped;
  const call = async (ctx: Context) => {
    if (policy) ctx.workflow ??= policy;
    try {
      if (options.dataType) ctx.decodeAs(options.dataType);
    } catch (error) {
      if (error instanceof InvalidPayload) ctx.noteUnfitData();
      throw error;
    }
    return handler(ctx as Context<T>);
  };
  Object.defineProperty(call, "name", { value: handler.name || "anonymous" });
  const { concurrency = 1, subscription = DEFAULT_SUBSCRIPTION, storeResult = true } = options;
  const members = { ...options, concurrency, subscription, storeResult, function: handler as Handler<unknown, R> };
  const defined: Worker<R, T> = Object.assign(call, members, {
    topic: topicName(topic),
    options: { ...options },
    policy,
    isWorkflow: !!policy,
    named: (text: string) => named(defined, text),
  });
  return defined;
}

export function isWorker(value: unknown): value is Worker {
  return typeof value === "function" && "topic" in value && "options" in value;
}

function withQueue<T>(options: WorkflowOptions<T>, queue: Queue<T>): WorkflowOptions<T> {
  const { topic, subscription, dataType } = queue;
  if ((options.subscription ?? subscription) !== subscription)
    throw new RangeError(`the Queue ${topic} has the subscription "${subscription}"; give the other one to the Queue`);
  return { ...options, ...(queue.namesSubscription && { subscription }), dataType: options.dataType ?? dataType };
}

function checkOptions(options: WorkflowOptions): void {
  checkNames(options, [
    "concurrency",
    "subscription",
    "type",
    "start",
    "keyFilters",
    "retries",
    "backoff",
    "timeout",
    "lease",
    "storeResult",
    "dataType",
    "readerVersion",
    "onError",
  ]);
  if (!["fail", "hold"].includes(options.onError ?? "fail"))
    throw new RangeError(`onError is ${JSON.stringify(options.onError)}; write "fail" or "hold"`);
  checkWhole("concurrency", options.concurrency ?? 1, 1, LEASES_MAX);
  subscribingOf(options);
  checkTryOptions(options);
  checkDataType(options.dataType);
  checkReaderVersion(options.readerVersion);
  checkPositive("lease", options.lease);
}
