// A context for calling a handler in a unit test, without a broker.

import { readLog } from "./check/saved-log.js";
import type { Client, ScheduleOptions } from "./client.js";
import { Context, type Delivery } from "./context.js";
import { asError, LeaseLost, NoResponder } from "./errors.js";
import type { RequestOptions } from "./messaging/requests.js";
import { type SignalOptions, type StepEntry, stepEntryOf } from "./messaging/task-steps.js";
import { type DataAnd, type Named, nameOf, resolve, type Target, type TaskId, type TaskName } from "./queue.js";
import { isAnswer } from "./steps/questions.js";
import { Simulation, successorAttributes, type TestTask } from "./steps/simulation.js";
import type { Submitted } from "./steps/store.js";
import { Answers } from "./steps/test-answers.js";
import { checkName } from "./steps/tracker.js";
import type { LogEntry, NewMessage, NewStep } from "./transport/wire.js";
import { bounded, checkpointOf } from "./values/checkpoint.js";
import {
  CONTENT_TYPE,
  contentTypeOf,
  convert,
  decode,
  encode,
  encodeLabelled,
  PAYLOAD_TYPE,
  toBase64,
} from "./values/codec.js";
import { type Duration, millis, type Time, unixMs } from "./values/duration.js";
import { type IntegerReader, integerReader, parseJson } from "./values/json.js";
import { checkTaskName, topicName } from "./values/names.js";
import { namingOf, TASK_NAME } from "./values/naming.js";
import {
  type Attributes,
  attributesOf,
  checkNames,
  checkUnnamed,
  type Optional,
  type Options,
  type SubmitOptions,
} from "./values/options.js";
import { encodeSignal } from "./values/sizes.js";
import type { Worker } from "./worker.js";

export type { Submitted };

export type TestContextOptions = Optional<{
  id: string;
  attempt: number;
  isLastAttempt: boolean;
  idempotencyKey: string;
  taskName: string;
  attributes: Attributes;
  key: string;
  publishTime: Time;
  producerName: string;
  schemaVersion: number;
  checkpoint: unknown;
  answer: unknown;
  cancelled: boolean;
  /** Whether a JSON integer that a `number` would round arrives as a `bigint`, as with a `Client`. */
  bigints: boolean;
  /** The result of a request or a child, or its error, by topic. */
  replies: Record<string, unknown>;
  /** The value of each signal that is there from the start. */
  signals: Record<string, unknown>;
  /** The workers that run the child tasks whose topic has no entry in `replies`. */
  workers: readonly Worker[];
  /** Becomes `ctx.client`. */
  client: Partial<Client> | Partial<CallsByName>;
  /**
   * A file from `danube ctl tasks export ID --output json`, whose task the test then continues.
   * `id` selects one of several tasks.
   */
  log: string | URL;
}>;

/**
 * The client's methods without their overloads, which would keep the compiler from inferring a stub's parameter types.
 */
interface CallsByName {
  submit(topic: string, data?: unknown, options?: SubmitOptions): Promise<string>;
  signal(task: string | TaskName, name: string, value?: unknown, options?: SignalOptions): Promise<unknown>;
  request<R>(topic: string, data?: unknown, options?: RequestOptions<R>): Promise<R>;
  schedule(topic: string, name: string, data: unknown, options: ScheduleOptions): Promise<void>;
}

/**
 * Encodes and decodes `data` as a delivery would, and records the handler's calls. Sleeps, waits and children take
 * virtual time, whether the handler is called directly or through `run`.
 */
export class TestContext<T = unknown> extends Context<T> {
  readonly statuses: string[];
  /**
   * The tasks that the handler has submitted, also with `spawn` or `submitWithAck`. Tasks from `defer` are added when
   * `run` ends.
   */
  readonly submitted: Submitted[];
  readonly #replies: Map<string, unknown>;
  readonly #readInteger: IntegerReader;
  readonly #simulation: Simulation;
  readonly #task: TestTask;
  readonly #options: TestContextOptions;
  /** The virtual time of each signal that has not arrived yet. */
  readonly #laterSignals = new Map<SignalEntry, number>();
  /** The signals sent to this task's predecessors before `continueWith`, kept so that duplicates are ignored. */
  #earlierSignals: LogEntry[] = [];
  #successor: TestContext<T> | undefined;
  readonly #answers = new Answers((name, { value, at }) =>
    this.#addSignal({ kind: "signal", name, value, is_failure: false }, Math.max(at, this.#simulation.now)),
  );

  constructor(data?: T, options: TestContextOptions = {}) {
    checkNames(options, [
      "id",
      "attempt",
      "isLastAttempt",
      "idempotencyKey",
      "taskName",
      "attributes",
      "key",
      "publishTime",
      "producerName",
      "schemaVersion",
      "checkpoint",
      "answer",
      "cancelled",
      "bigints",
      "replies",
      "signals",
      "workers",
      "client",
      "log",
    ]);
    const { id = "/default/test@0", attempt = 1, checkpoint, answer, signals = {}, workers = [] } = options;
    const attributes = { ...options.attributes };
    if (options.taskName !== undefined) {
      checkTaskName(options.taskName);
      attributes[TASK_NAME] = options.taskName;
    }
    const client = options.client as Client;
    const replies = new Map(Object.entries(options.replies ?? {}).map(([topic, reply]) => [topicName(topic), reply]));
    const stub = (ctx: Context, task: TestTask) => this.#stub(ctx, task);
    const readInteger = integerReader(options.bigints, console);
    const simulation = new Simulation({ client, readInteger, workers, replies, stub });
    const message = {
      id,
      attempt,
      is_last_attempt: options.isLastAttempt ?? false,
      idempotency_key: options.idempotencyKey ?? `test:${id}`,
      attributes,
      publish_time: options.publishTime === undefined ? Date.now() : unixMs(options.publishTime),
      ...(options.key !== undefined && { key: options.key }),
      ...(options.producerName !== undefined && { producer_name: options.producerName }),
      ...(options.schemaVersion !== undefined && { schema_version: options.schemaVersion }),
      ...encodeLabelled(data, attributes),
      ...(checkpoint !== undefined && { checkpoint: toBase64(checkpointOf(checkpoint)) }),
      ...(answer !== undefined && { answer: toBase64(bounded(answer)) }),
    };
    const saved = options.log === undefined ? undefined : readLog(options.log, options.id);
    const task = simulation.newTask(saved?.task ? continued(saved.task, message, data, options) : message);
    if (saved) simulation.load(task, saved.entries, saved.now);
    super(client, simulation.deliveryOf(task), readInteger);
    this.#readInteger = readInteger;
    this.statuses = task.statuses;
    this.submitted = task.submitted;
    this.#replies = replies;
    this.#simulation = simulation;
    this.#task = task;
    this.#options = options;
    task.log.onQuestion = (question) => this.#answers.match(question);
    for (const [name, value] of Object.entries(signals)) this.sendSignal(name, value);
    if (options.cancelled) this.abort(new LeaseLost(`task ${id} was cancelled`));
  }

  /** The virtual time that has passed, in seconds. */
  get elapsed(): number {
    return (this.#simulation.now - this.#simulation.began) / 1000;
  }

  get steps(): StepEntry[] {
    return this.#task.log.entries.map((entry) => stepEntryOf(entry, this.#readInteger));
  }

  /** The emitted chunks of each output part, as a reader would see them. */
  get output(): Record<string, unknown[]> {
    const parse = (chunk: string) => parseJson(chunk, this.#readInteger);
    return Object.fromEntries([...this.#task.log.output].map(([part, chunks]) => [part, chunks.map(parse)]));
  }

  /** After `continueWith`, the context of the next task, with the signals that are left. It has not run yet. */
  get successor(): TestContext<T> | undefined {
    // `continueWith` takes effect with the task's ack. A handler that a test calls directly is never acknowledged, so
    // also search the step log entries that wait for the ack.
    const withAck = this.entriesWithAck() ?? [];
    const message = this.#task.successor ?? withAck.find(({ tag }) => tag === "continue")?.spawn?.messages[0];
    return message && (this.#successor ??= this.#handOver(message, withAck));
  }

  /** How often `run` has called the handler. */
  get deliveries(): number {
    return this.#task.deliveries;
  }

  /** Sends a signal to the task, now or `after` some virtual time. */
  sendSignal(
    name: string,
    value?: unknown,
    options: Optional<{ after: Duration; id: string; allowLarge: boolean }> = {},
  ): void {
    checkNames(options, ["after", "id", "allowLarge"]);
    const content = encodeSignal(value, options.allowLarge);
    const entry = { kind: "signal", name, value: content, id: options.id ?? "", is_failure: false };
    this.#addSignal(entry, this.#simulation.now + millis(options.after ?? 0));
  }

  /** Answers one question of `ctx.ask(name)`: the open one, or else the next. It arrives no sooner than `after` from now. */
  answerQuestion(name: string, value: unknown, options: Optional<{ after: Duration }> = {}): void {
    checkName(name);
    checkNames(options, ["after"]);
    const at = this.#simulation.now + millis(options.after ?? 0);
    this.#answers.add({ name, value: encodeSignal(value, false), at }, this.#task.log.entries);
  }

  /** Accepts a workflow code change, as an operator would. `reason` comes from the `Held` error that `run` threw. */
  accept(reason: string): void {
    const value = { text: reason, content_type: "text/plain" };
    this.#task.log.add({ kind: "signal", tag: "accept", name: "x-danube-accept", value, is_failure: false });
  }

  /**
   * Runs a worker or a handler to its end, restarting it after each wait. With `replay` it also restarts after every
   * step log entry, which exposes side effects outside of steps.
   *
   * Throws what the handler throws, after which calling `run` again starts the next attempt. Throws `Parked` if the
   * task needs a signal that was not sent, and `Held` if a workflow diverges from the steps that an earlier `run`
   * recorded.
   */
  async run<R>(
    worker: (ctx: Context<T>) => R | PromiseLike<R>,
    options: Optional<{ replay: boolean }> = {},
  ): Promise<R> {
    checkNames(options, ["replay"]);
    return this.#simulation.run(this.#task, worker, options.replay ?? false);
  }

  override submit(topic: string, data?: unknown, options?: SubmitOptions): Promise<string>;
  override submit<T, R>(topic: string | Target<T, R>, ...rest: DataAnd<T, Options>): Promise<TaskId<R>>;
  override submit<T, R>(topic: string | Target<T, R>, ...rest: DataAnd<T, SubmitOptions>): Promise<TaskId<R>>;
  override submit(target: Named, data?: unknown, options: SubmitOptions = {}): Promise<string> {
    return note(this.submitted, target, data, options);
  }

  /** Adds the task to `submitted` at once, because a handler that a test calls directly is never acknowledged. */
  override submitWithAck(topic: string, data?: unknown, options?: Options): Promise<void>;
  override submitWithAck<T>(topic: string | Target<T, unknown>, ...rest: DataAnd<T, Options>): Promise<void>;
  override async submitWithAck(target: Named, data?: unknown, options: Options = {}): Promise<void> {
    checkUnnamed(options);
    await note(this.submitted, target, data, options);
  }

  override request<R = unknown>(topic: string, data?: unknown, options?: RequestOptions<R>): Promise<R>;
  override request<T, R>(topic: string | Target<T, R>, ...rest: DataAnd<T, RequestOptions<R>>): Promise<R>;
  override request<R>(target: Named, data?: unknown, given: RequestOptions<R> = {}): Promise<R> {
    return this.#request(this, target, data, given);
  }

  #addSignal(entry: SignalEntry, at: number): void {
    if (entry.id && this.#earlierSignals.some(({ name, id }) => name === entry.name && id === entry.id)) return;
    this.#laterSignals.set(entry, at);
    this.#simulation.after(at - this.#simulation.now, () => {
      this.#laterSignals.delete(entry);
      this.#task.log.add(entry);
    });
  }

  #handOver(message: NewMessage, withAck: readonly NewStep[]): TestContext<T> {
    const { bigints, replies, workers, client } = this.#options;
    const { log, deferred } = this.#task;
    const data = decode(message, contentTypeOf(message.attributes), this.#readInteger) as T;
    const id = `${this.topic}@${this.offset + 1}`;
    const attributes = successorAttributes(this.#task, message);
    const next = new TestContext(data, { id, attributes, bigints, replies, workers, client });
    next.#simulation.began = this.#simulation.began;
    next.#simulation.now = this.#simulation.now;
    next.#task.deferred.push(...deferred);
    next.#earlierSignals = this.#earlierSignals.concat(log.entries.filter(({ id }) => id));
    for (const entry of log.untakenSignals(withAck)) next.#task.log.add(entry);
    for (const [entry, at] of this.#laterSignals) if (!isAnswer(entry.name)) next.#addSignal(entry, at);
    next.#answers.waiting.push(...this.#answers.waiting);
    return next;
  }

  async #request<R>(ctx: Context, target: Named, data: unknown, given: RequestOptions<R>): Promise<R> {
    const topic = nameOf(target);
    const { resultType, signal = ctx.signal, ...options } = given;
    delete options.timeout;
    delete options.replyTopic;
    delete options.subscription;
    checkUnnamed(options);
    signal.throwIfAborted();
    await ctx.submit<unknown, unknown>(target, data, options);
    if (!this.#replies.has(topicName(topic)))
      throw new NoResponder(`the test context has no entry for "${topic}" in \`replies\``);
    const reply = this.#replies.get(topicName(topic));
    if (reply instanceof Error) throw reply;
    const content = encode(reply);
    return convert(decode(content, content.content_type, this.#readInteger), resultType);
  }

  /**
   * Stubs `submit` and `request` in a delivery's context. Each delivery gets a new context, so that code still running
   * from an earlier delivery cannot affect it.
   */
  #stub(ctx: Context, task: TestTask): void {
    Object.assign(ctx, {
      submit: (target: Named, data?: unknown, options: SubmitOptions = {}) =>
        note(task.submitted, target, data, options),
      request: (target: Named, data?: unknown, given: RequestOptions = {}) => this.#request(ctx, target, data, given),
    });
    if (this.cancelled) ctx.abort(asError(this.signal.reason));
  }
}

type SignalEntry = Omit<LogEntry, "position" | "at">;
type Message = Delivery["message"];

/** Returns the test's message, with the fields that the test has not given taken from a saved task. */
function continued(saved: Message, given: Message, data: unknown, options: TestContextOptions): Message {
  if (data === undefined && saved.schema_id !== undefined)
    throw new RangeError(`task ${saved.id} has a schema, which only a broker knows; give its data to the test context`);
  const key = options.idempotencyKey ?? saved.idempotency_key ?? "";
  const message = { ...saved, ...given, id: saved.id, publish_time: saved.publish_time, idempotency_key: key };
  delete message.text;
  delete message.base64;
  const { text = "", base64, attributes } = data === undefined ? saved : given;
  // Take the content type from the same message as the payload, whether saved or given.
  const isLabel = ([name]: [string, string]) => name === CONTENT_TYPE || name === PAYLOAD_TYPE;
  const others = Object.entries({ ...saved.attributes, ...given.attributes }).filter((each) => !isLabel(each));
  message.attributes = Object.fromEntries([...others, ...Object.entries(attributes).filter(isLabel)]);
  return base64 === undefined ? { ...message, text } : { ...message, base64 };
}

/** Checks a task as a client would, lists it, and returns an id. */
async function note(submitted: Submitted[], target: Named, data: unknown, options: SubmitOptions): Promise<string> {
  const topic = resolve(target, data, options);
  encodeLabelled(data, attributesOf(namingOf(options).options));
  return Promise.resolve(`${topicName(topic)}@${submitted.push({ topic, data, options }) - 1}`);
}
