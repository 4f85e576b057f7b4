// What a handler sees of its task.

import type { Client } from "./client.js";
import { currentStep, runAsTask } from "./current.js";
import { type ChildFailed, Parked, Refused, StepRefused } from "./errors.js";
import { StoredMessage } from "./message.js";
import { below, passedOn, sendChild, withTenant } from "./messaging/lineage.js";
import { isRequest, type RequestOptions } from "./messaging/requests.js";
import { type DataAnd, type Given, type Named, nameOf, Queue, resolve, type Target, type TaskId } from "./queue.js";
import { ask, type AskOptions } from "./steps/asking.js";
import type { StepRun } from "./steps/branches.js";
import { never } from "./steps/call.js";
import { encodeChildren, spawnChildren } from "./steps/child-messages.js";
import type { Child, DeferOptions, JoinOptions, ParentEnd } from "./steps/children.js";
import { IS_CONTEXT } from "./steps/fingerprint.js";
import type { OptionsWithArgs, StepFunction, StepOptions } from "./steps/function.js";
import type { Reading } from "./steps/park-answers.js";
import type { WorkflowPolicy } from "./steps/policy.js";
import type { RaceEntry, WinnerOf } from "./steps/race.js";
import type { StepHost } from "./steps/store.js";
import type { Signal, WaitOptions } from "./steps/waits.js";
import { type Entries, REASON_LEN_MAX, type Refusal, type Stored } from "./transport/wire.js";
import { bounded, checkpointOf, savedBytes, savedValue } from "./values/checkpoint.js";
import { type DataType, shortened, toBase64 } from "./values/codec.js";
import { type Duration, millis } from "./values/duration.js";
import type { IntegerReader } from "./values/json.js";
import { baseName, topicName } from "./values/names.js";
import { FIRST_TASK, TASK_NAME } from "./values/naming.js";
import {
  checkNames,
  type ChildOptions,
  type Optional,
  type Options,
  PREFIX,
  type SubmitOptions,
} from "./values/options.js";
import { PREDECESSOR_VERSION } from "./values/schema-options.js";
import { handled, HandlerRun } from "./workers/handler-run.js";

export type ParkOptions = Optional<{ checkpoint: unknown; timeout: Duration; default: unknown; yesOrNo: boolean }>;

export interface Delivery {
  message: Stored & { attempt: number; is_last_attempt?: boolean };
  report(progress: Optional<{ status: string; checkpoint: string }>): Promise<void>;
  /** @internal */
  append?(entries: Entries): Promise<Refusal | undefined>;
  /** @internal */
  countOwnWait?(change: number): Promise<void>;
  /** @internal */
  allowTime?(ms: number): Promise<void>;
  /** @internal */
  host?: StepHost;
}

/**
 * What the worker keeps for a running task. In a `WeakMap`, it would outlast the collections of young objects.
 * @internal
 */
export interface WorkerLinks {
  onStrayError: ((error: unknown) => void) | undefined;
  scheduled: object | undefined;
}

/** Maps a tuple of child tasks to their result types, each in a union with `Also`. */
type Results<Children extends readonly Child[], Also = never> = {
  -readonly [Index in keyof Children]: (Children[Index] extends Child<infer R> ? R : never) | Also;
};
/** The options of a `join` call that throws if a child task has failed, instead of returning the error. */
type Throwing<R> = JoinOptions<R> & { returnErrors?: false | undefined };

export class Context<T = unknown> extends StoredMessage<T> {
  /** Counts from 1. Parking uses none. */
  readonly attempt: number;
  /** @internal */
  parked: Parked | undefined;
  /** @internal */
  workflow: WorkflowPolicy | undefined;
  /**
   * Whether the log says that the task has failed, or an operator has accepted that. An entry would renew the retries,
   * so the nack must be permanent.
   * @internal
   */
  hasFailedForGood = false;
  readonly #delivery: Delivery;
  readonly #client: Client;
  readonly #readInteger: IntegerReader;
  #checkpoint: string | undefined;
  #abort: AbortController | undefined;
  readonly #run: HandlerRun;
  readonly #links: WorkerLinks = { onStrayError: undefined, scheduled: undefined };

  constructor(client: Client, delivery: Delivery, readInteger = client.backend.transport.readInteger) {
    super(delivery.message, readInteger);
    this.#readInteger = readInteger;
    this.attempt = delivery.message.attempt;
    this.#client = client;
    this.#delivery = delivery;
    this.#checkpoint = delivery.message.checkpoint;
    this.#run = new HandlerRun(this, delivery, readInteger);
  }

  /** @internal */
  get [IS_CONTEXT](): true {
    return true;
  }

  /** @internal */
  get links(): WorkerLinks {
    return this.#links;
  }

  get client(): Client {
    return this.#client;
  }

  /**
   * A signal that is aborted with `LeaseLost` or `TimeoutError` when the attempt ends before the handler does, and with
   * `Parked` when the task parks at a `sleep`, `wait` or `join`. Inside a step, it is also aborted by the step's
   * `timeout` and by the loss of a race.
   */
  get signal(): AbortSignal {
    const { signal } = (this.#abort ??= new AbortController());
    const step = currentStep();
    if (!step?.limit || step.owner !== this.#run.steps?.calls) return signal;
    return (step.signal ??= AbortSignal.any([signal, step.limit.signal]));
  }

  get cancelled(): boolean {
    const step = currentStep();
    if (step?.owner === this.#run.steps?.calls && step?.limit?.signal.aborted) return true;
    return !!this.#abort?.signal.aborted && !this.#run.isLeft;
  }

  /** Whether a failure now ends the task. It does for a request, which is never retried. */
  get isLastAttempt(): boolean {
    // Recording a step resets the retry count, which makes `is_last_attempt` outdated. On a first attempt the flag
    // still holds, because it then means that no retries are allowed.
    if (this.#run.steps?.run.writer.hasRecorded && this.attempt > 1 && !isRequest(this.attributes)) return false;
    return this.#delivery.message.is_last_attempt ?? false;
  }

  /**
   * An idempotency key for side effects. It is unique to this task, and stays the same across attempts, retries and
   * replays.
   */
  get idempotencyKey(): string {
    const key = this.#delivery.message.idempotency_key;
    if (key === undefined)
      throw new Refused(`task ${this.id} has no idempotency key, because its topic stores nothing`, "unsupported");
    return key;
  }

  /** The task's tree, which has the task's id unless it was submitted into one. */
  get root(): string {
    return this.attributes[`${PREFIX}root-msg-id`] ?? this.id;
  }

  /** The name under which the task was started. A task started by `continueWith` inherits its predecessor's. */
  get taskName(): string | undefined {
    return this.attributes[TASK_NAME];
  }

  /** For a task submitted with `ctx.defer`: the id and the final state of the task that deferred it. */
  get parentEnd(): ParentEnd | undefined {
    const task = this.attributes[`${PREFIX}deferred-by`];
    const state = this.attributes[`${PREFIX}parent-end`];
    return task && state ? { task, state } : undefined;
  }

  /** The last checkpoint of this or an earlier attempt. Read a binary one from `checkpointBytes`. */
  get checkpoint(): unknown {
    return savedValue(this.#checkpoint, this.#readInteger);
  }

  get checkpointBytes(): Uint8Array | undefined {
    return savedBytes(this.#checkpoint);
  }

  /** Whether the task has been parked and resumed. */
  get resumed(): boolean {
    return this.#readAnswer("resumed") !== undefined;
  }

  /** The value with which the task was last resumed. */
  get answer(): unknown {
    return savedValue(this.#readAnswer("answer"), this.#readInteger);
  }

  get answerBytes(): Uint8Array | undefined {
    return savedBytes(this.#readAnswer("answer"));
  }

  /** Reports a status, and saves up to 64 KiB for the next attempt. Resolves once that is as durable as the task. */
  progress(status?: string | number, options: { checkpoint?: unknown } = {}): Promise<void> {
    return handled(this.#run.counted(() => this.#report(status, options)));
  }

  /**
   * Leaves the handler by throwing `Parked`. The task waits without a worker until a client resumes it, or for `timeout`.
   * Then the handler is called again, with the client's answer or `default` in `answer`.
   *
   * With `yesOrNo`, the broker accepts only yes or no, `answer` is a boolean, and `default` is false unless given.
   */
  park(reason: string, options: ParkOptions = {}): Promise<never> {
    checkNames(options, ["checkpoint", "timeout", "default", "yesOrNo"]);
    this.#run.steps?.calls.checkOutsideStep("park");
    this.#run.steps?.continuation.checkCall();
    if (this.parked?.wait) return this.#run.abandon();
    const yesOrNo = !!options.yesOrNo;
    const fallback = yesOrNo ? (options.default ?? false) : options.default;
    if (yesOrNo && typeof fallback !== "boolean")
      throw new TypeError("the default of a yes-or-no question must be true or false");
    const timeoutMs = options.timeout === undefined ? 0 : Math.max(1, millis(options.timeout));
    const parked = new Parked(shortened(reason, REASON_LEN_MAX), timeoutMs, bounded(fallback), yesOrNo);
    const saved =
      options.checkpoint === undefined
        ? Promise.resolve()
        : this.#report(undefined, { checkpoint: checkpointOf(options.checkpoint) });
    this.parked = parked;
    return handled(
      saved.then(
        () => Promise.reject(parked),
        (error: unknown) => {
          this.parked = undefined;
          throw error;
        },
      ),
    );
  }

  /** Submits a task below this one, in its tree. */
  submit(topic: string, data?: unknown, options?: SubmitOptions): Promise<string>;
  submit<T, R>(topic: string | Target<T, R>, ...rest: DataAnd<T, Options>): Promise<TaskId<R>>;
  submit<T, R>(topic: string | Target<T, R>, ...rest: DataAnd<T, SubmitOptions>): Promise<TaskId<R>>;
  submit(target: Named, data?: unknown, options: SubmitOptions = {}): Promise<string> {
    if (this.#run.isLeft) return this.#run.abandon();
    const child = withTenant(this, below(this, data, options));
    return this.#run.counted(() =>
      sendChild(this, child, (final) => this.client.submit<unknown, unknown>(target, data, final)),
    );
  }

  /** Sends a request below this task, in its tree. */
  request<R = unknown>(topic: string, data?: unknown, options?: RequestOptions<R>): Promise<R>;
  request<T, R>(topic: string | Target<T, R>, ...rest: DataAnd<T, RequestOptions<R>>): Promise<R>;
  request(target: Named, data?: unknown, options: RequestOptions = {}): Promise<unknown> {
    if (this.#run.isLeft) return this.#run.abandon();
    const child = below(this, data, { ...options, signal: options.signal ?? this.signal });
    return this.#run.counted(() =>
      sendChild(this, child, (final) => this.client.request<unknown, unknown>(target, data, final)),
    );
  }

  /**
   * Runs `fn` and records its value, or returns the value that an earlier delivery has recorded. The value is encoded
   * and decoded like a result, also the first time. A `PermanentError` is recorded too, and thrown as `StepFailed`.
   * In a workflow, or with `retries`, `backoff` or `timeout`, so is any other error once the retries are used up.
   */
  step<R>(name: string, fn: () => unknown, options: StepOptions<R> & { resultType: DataType<R> }): Promise<R>;
  step<R>(name: string, fn: () => R | PromiseLike<R>, options?: StepOptions<R>): Promise<R>;
  step<R, Args extends unknown[]>(
    name: string,
    fn: (...args: Args) => unknown,
    options: OptionsWithArgs<R, Args> & { resultType: DataType<R> },
  ): Promise<R>;
  step<R, Args extends unknown[]>(
    name: string,
    fn: (...args: Args) => R | PromiseLike<R>,
    options: OptionsWithArgs<R, Args>,
  ): Promise<R>;
  step<R>(name: string, fn: StepFunction, options: StepOptions<R> | OptionsWithArgs<R> = {}): Promise<R> {
    return this.#run.durable((steps) => steps.functions.step(name, fn, options));
  }

  /** A key for the side effects of the running step, which is the same whenever that step runs. */
  get stepKey(): string {
    const step = this.#run.steps?.calls.current;
    if (step === undefined) throw new StepRefused("stepKey", "Invalid", "only the function of a step has a key");
    return this.#run.ownSteps().keyOf(this.idempotencyKey, step);
  }

  /** Guards code that a deploy adds. Resolves to false for a task that had already passed this place, and else to true. */
  patched(id: string): Promise<boolean> {
    return this.#run.durable((steps) => steps.patched(id));
  }

  /**
   * Resolves to the first of several calls, or of functions that make calls, and cancels the others. A wait that has
   * lost takes no signal. A step that has lost gets its `signal` aborted, and is not recorded.
   */
  race<const Calls extends readonly RaceEntry[]>(calls: Calls): Promise<WinnerOf<Calls>> {
    const { run, races } = this.#run.ownSteps();
    return run.hasEnded ? this.#run.abandon() : handled(races.race(calls) as Promise<WinnerOf<Calls>>);
  }

  /**
   * Sleeps without occupying a worker. Like `wait` and `join`, it abandons the handler at this call, so no `catch` or
   * `finally` runs. The handler is later called again from the top.
   */
  sleep(name: string, duration: Duration): Promise<void> {
    return this.#run.durable((steps) => steps.waits.sleep(name, duration));
  }

  /** Returns the value of the next signal with this name. After `timeout`, returns `default` or throws `WaitTimeout`. */
  wait<V = unknown, D = V>(name: string, options: WaitOptions<V> & { default: D }): Promise<V | D>;
  wait<V = unknown>(name: string, options?: WaitOptions<V>): Promise<V>;
  wait(name: string, options: WaitOptions = {}): Promise<unknown> {
    return this.#run.durable((steps) => steps.waits.valueOfSignal(name, options));
  }

  /** Like `wait`, but returns the name and the value of the earliest of several signals. */
  waitAny<V = unknown, Name extends string = string, D = undefined | null>(
    names: readonly Name[],
    options: WaitOptions<V> & { default: D },
  ): Promise<Signal<V, Name> | D>;
  waitAny<V = unknown, Name extends string = string>(
    names: readonly Name[],
    options?: WaitOptions<V>,
  ): Promise<Signal<V, Name>>;
  waitAny(names: readonly string[], options: WaitOptions = {}): Promise<unknown> {
    return this.#run.durable((steps) => steps.waits.wait(names, options, (signal) => signal));
  }

  /**
   * Asks a person a yes-or-no question in a workflow, and waits without a worker. The answer can answer nothing else.
   * After `timeout`, returns `default` or throws `WaitTimeout`. The task is held if a replay passes another text.
   */
  ask(name: string, text: string, options: AskOptions = {}): Promise<boolean> {
    const steps = this.#run.ownSteps();
    const question = { name, text, options };
    return handled(
      steps.races.trackSequence((next) => ask(steps, (call) => next(() => this.#run.durable(call)), question)),
    );
  }

  /** Has the broker submit a child once, however often the handler runs. */
  spawn<R = unknown>(name: string, topic: string, data?: unknown, options?: Options): Promise<Child<R>>;
  spawn<T, R>(name: string, topic: string | Target<T, R>, ...rest: DataAnd<T, Options>): Promise<Child<R>>;
  spawn(name: string, target: Named, data?: unknown, options: Options = {}): Promise<Child | undefined> {
    return this.#run.durable(async (steps) => (await spawnChildren(this, steps, name, target, [data], options))[0]);
  }

  /** Like `spawn`, with one child for each item. */
  spawnMany<R = unknown>(name: string, topic: string, items: Iterable<unknown>, options?: Options): Promise<Child<R>[]>;
  spawnMany<T, R>(
    name: string,
    topic: string | Target<T, R>,
    items: Iterable<Given<T>>,
    options?: Options,
  ): Promise<Child<R>[]>;
  spawnMany(name: string, target: Named, items: Iterable<unknown>, options: Options = {}): Promise<Child[]> {
    return this.#run.durable((steps) => {
      if (typeof items === "string")
        throw new TypeError("`spawnMany` takes an array of items; for one child, use `spawn`");
      return spawnChildren(this, steps, name, target, [...items], options);
    });
  }

  /** Waits until all these children have ended. Throws the first `ChildFailed`, or returns each with `returnErrors`. */
  join<R>(child: Child, options: Throwing<R> & { resultType: DataType<R> }): Promise<R>;
  join<R>(child: Child, options: JoinOptions<R> & { resultType: DataType<R> }): Promise<R | ChildFailed>;
  join<R>(children: readonly Child[], options: Throwing<R> & { resultType: DataType<R> }): Promise<R[]>;
  join<R>(
    children: readonly Child[],
    options: JoinOptions<R> & { resultType: DataType<R> },
  ): Promise<(R | ChildFailed)[]>;
  join<R>(child: Child<R>, options?: Throwing<R>): Promise<R>;
  join<R>(child: Child<R>, options: JoinOptions<R>): Promise<R | ChildFailed>;
  join<C extends readonly Child[] | []>(children: C, options?: Throwing<unknown>): Promise<Results<C>>;
  join<C extends readonly Child[] | []>(children: C, options: JoinOptions): Promise<Results<C, ChildFailed>>;
  join(children: Child | readonly Child[], options: JoinOptions = {}): Promise<unknown> {
    return this.#run.durable(async (steps) => {
      const results = await steps.children.join([children].flat(), options);
      return Array.isArray(children) ? results : results[0];
    });
  }

  /** Submits a task atomically with this task's ack. Nothing is submitted if the attempt fails or parks. */
  submitWithAck(topic: string, data?: unknown, options?: Options): Promise<void>;
  submitWithAck<T>(topic: string | Target<T, unknown>, ...rest: DataAnd<T, Options>): Promise<void>;
  submitWithAck(target: Named, data?: unknown, options: Options = {}): Promise<void> {
    return this.#run.durable((steps) =>
      steps.children.submitWithAck(topicName(nameOf(target)), (_, freshness) =>
        encodeChildren(this, steps, target, [data], options, freshness),
      ),
    );
  }

  /**
   * Has the broker submit a follow-up task once this one has ended, even by a cancellation. If the follow-up undoes a
   * step, call `defer` before that step.
   */
  defer(name: string, topic: string, data?: unknown, options?: DeferOptions): Promise<void>;
  defer<T>(name: string, topic: string | Target<T, unknown>, ...rest: DataAnd<T, DeferOptions>): Promise<void>;
  defer(name: string, target: Named, data?: unknown, given: DeferOptions = {}): Promise<void> {
    return this.#run.durable(({ children, run }) =>
      children.defer(name, topicName(nameOf(target)), data, given, (options, freshness) => {
        const task = { topic: resolve(target, data, options), data, options };
        const attributes = passedOn(this, data, options);
        return runAsTask(this, () => run.host.encodeChild(task, { ...options, attributes }, freshness));
      }),
    );
  }

  /**
   * Withdraws every task that was deferred under this name so far, also by a predecessor. A later `defer` counts again.
   * It logs a warning if there is none.
   */
  withdrawDeferred(name: string): Promise<void> {
    return this.#run.durable(({ children }) => children.withdrawDeferred(name));
  }

  /**
   * Has this task's ack start a successor task with `data` and an empty step log. The successor inherits the name, the
   * key, the deferred tasks and the unconsumed signals. Write `return ctx.continueWith(data)`: a further durable call
   * fails the task. The promise resolves to undefined, with a type that fits the result of any handler.
   */
  continueWith(data: T): Promise<never> {
    if (this.#run.hasReturned) {
      this.#run
        .ownSteps()
        .run.host.warn(`task ${this.id} ignores a \`continueWith\` after its handler's end; \`return\` it`);
      return never();
    }
    const queue = new Queue(baseName(this.topic), { dataType: this.dataType });
    const encodeSuccessor = ({ host }: StepRun) => {
      if (isRequest(this.attributes)) throw new StepRefused("continue", "Invalid", "a request cannot continue");
      // The data has the handler's type, and so the version as which this task was read.
      const options: ChildOptions = { [PREDECESSOR_VERSION]: this.readerVersion ?? null };
      return runAsTask(this, () =>
        host.encodeChild({ topic: resolve(queue, data, {}), data, options: {} }, options, "delivery"),
      );
    };
    return this.#run.durable(({ continuation, run }) =>
      continuation.continueWith(queue.topic, () => encodeSuccessor(run)),
    ) as Promise<never>;
  }

  /**
   * Resolves to whether the step log is so long that the handler should call `continueWith`. In a replay, each call
   * resolves as it did the first time.
   */
  shouldContinue(): Promise<boolean> {
    return this.#run.durable((steps) => steps.continuation.shouldContinue());
  }

  /** Adds a JSON value to the task's output, and resolves once it is buffered. The default `part` is the step, or "main". */
  emit(chunk: unknown, options: Optional<{ part: string }> = {}): Promise<void> {
    if (this.#run.isLeft || this.parked?.isHold) return this.#run.never();
    const emit = async () => {
      currentStep()?.limit?.signal.throwIfAborted();
      this.#abort?.signal.throwIfAborted();
      // Readers get the output of a task and its successors as one stream. The suffix keeps a successor's parts from
      // replacing those of earlier tasks.
      await this.#run.ownSteps().emit(chunk, options, FIRST_TASK in this.attributes ? `@${this.offset}` : "");
    };
    return handled(emit());
  }

  /** @internal */
  drive<R>(subscription: string, work: () => Promise<R>): Promise<R> {
    return this.#run.drive(subscription, work);
  }

  /** @internal */
  leavable<R>(work: () => Promise<R>): Promise<R> {
    return this.#run.leavable(work);
  }

  /** @internal */
  get namedCalls(): ReadonlySet<string> {
    return this.#run.steps?.calls.names.taken ?? new Set();
  }

  /** @internal */
  mayHaveLostStep(): boolean {
    return this.#run.ownSteps().run.log.mayHaveLostStep(this.attempt);
  }

  /** @internal */
  possibleRenames(): string[] {
    return this.#run.steps?.run.log.path.possibleRenames() ?? [];
  }

  /** @internal */
  patchDoubts(): string[] {
    return this.#run.steps?.run.log.path.patchDoubts() ?? [];
  }

  /** @internal */
  changedArguments(): string[] {
    return this.#run.steps?.run.log.path.changedArguments ?? [];
  }

  /** @internal */
  unreached(): { tag: string; name: string }[] {
    return this.#run.steps?.run.log.path.unused().map(({ kind, name }) => ({ tag: kind, name })) ?? [];
  }

  /** @internal */
  laterHold(): string | undefined {
    return this.#run.steps?.laterHold(!!this.parked && !this.parked.wait);
  }

  /** @internal */
  countOwnWait(change: number): void {
    // Ignore a failure: in a child process, the call rejects once the attempt has ended.
    this.#delivery.countOwnWait?.(change).catch(() => undefined);
  }

  /** @internal */
  entriesWithAck(): Entries["record"] | undefined {
    const entries = this.#run.steps?.entriesWithAck();
    return entries?.length ? entries : undefined;
  }

  /**
   * Holds a workflow's successor, whose data is the state of its session.
   * @internal
   */
  noteUnfitData(): void {
    if (this.workflow && FIRST_TASK in this.attributes) this.#run.ownSteps().run.log.path.hasUnfitState = true;
  }

  /** @internal */
  holdOnError(error: unknown): void {
    this.#run.holdOnError(error);
  }

  /** @internal */
  expectShutdown(): void {
    this.#run.ownSteps().functions.expectShutdown();
  }

  /** @internal */
  abort(reason: Error): void {
    (this.#abort ??= new AbortController()).abort(reason);
  }

  #readAnswer(reading: Reading) {
    const { answer } = this.#delivery.message;
    if (answer !== undefined && this.workflow) this.#run.ownSteps().noteAnswer(reading);
    return answer;
  }

  async #report(status: string | number | undefined, options: { checkpoint?: unknown }): Promise<void> {
    checkNames(options, ["checkpoint"]);
    this.#abort?.signal.throwIfAborted();
    const checkpoint = options.checkpoint === undefined ? undefined : toBase64(checkpointOf(options.checkpoint));
    await this.#delivery.report({
      status: status == undefined ? undefined : shortened(status, REASON_LEN_MAX),
      checkpoint,
    });
    this.#checkpoint = checkpoint ?? this.#checkpoint;
  }
}
