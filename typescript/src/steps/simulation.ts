// Runs a task and its children for a test context, one delivery at a time and in virtual time.

import type { Client } from "../client.js";
import { Context, type Delivery } from "../context.js";
import { runAsTask } from "../current.js";
import { InvalidPayload, isPermanent, NoResponder, type Parked, PermanentError, StepRefused } from "../errors.js";
import type { Entries, Indexed, LogEntry, NewMessage, NewStep, Refusal } from "../transport/wire.js";
import { CONTENT_TYPE, encodeLabelled, PAYLOAD_TYPE } from "../values/codec.js";
import { millis, unixMs } from "../values/duration.js";
import type { IntegerReader } from "../values/json.js";
import { parseTaskId, topicName } from "../values/names.js";
import { FIRST_TASK } from "../values/naming.js";
import { type Attributes, attributesOf, type Options, PREFIX } from "../values/options.js";
import { ALLOW_LARGE_RESULT, resultLenMax } from "../values/sizes.js";
import { isWorker, type Worker } from "../worker.js";
import { failureOf, storedResult } from "../workers/outcome.js";
import type { StepHost, Submitted } from "./store.js";
import { Mutations } from "./test-mutations.js";
import { SimulatedTask } from "./test-store.js";

export type Handler<R> = (ctx: never) => R | PromiseLike<R>;

/** A task with what its handler has done so far. */
export interface TestTask {
  log: SimulatedTask;
  message: Delivery["message"];
  statuses: string[];
  submitted: Submitted[];
  /** The deferred tasks. Each is submitted if this task ends in one of the states in `on`. */
  deferred: { name: string; on: string[]; task: Submitted }[];
  deliveries: number;
  /** The message of the successor task, which the ack sets after `continueWith`. */
  successor?: NewMessage | undefined;
  /** The calls that the last delivery has reached. */
  namedCalls: ReadonlySet<string>;
  /** The inputs that steps have changed, as `Mutations` notes them. */
  changedInputs: Set<string>;
}

interface TestChild extends TestTask {
  topic: string;
  parent: SimulatedTask;
  place: Pick<LogEntry, "name"> & { index: number; child: number };
  /** Whether the child comes from a saved step log. Such a log lacks the children's data, so no worker can run them. */
  isLoaded?: boolean;
}

export interface Surroundings {
  client: Client;
  readInteger: IntegerReader;
  workers: readonly Worker[];
  replies: Map<string, unknown>;
  /** Replaces the calls of a new context that would need a broker. */
  stub(ctx: Context, task: TestTask): void;
}

/** How a delivery has ended, unless it has failed. */
type Ending<R> = { value: R; parked?: undefined } | { parked: Parked };

export class Simulation {
  began = Date.now();
  now = this.began;
  #workers: readonly Worker[];
  #restarts = false;
  #childCount = 0;
  readonly #children = new Set<TestChild>();
  #timers: { at: number; fire(): void }[] = [];
  readonly #origins = new WeakMap<NewMessage, Submitted>();

  constructor(private readonly surroundings: Surroundings) {
    this.#workers = surroundings.workers;
  }

  newTask(message: Delivery["message"]): TestTask {
    // Set `steps` so that the handler always reads the step log, to which a test may add a signal at any time.
    return {
      log: new SimulatedTask(this),
      message: { ...message, steps: 1 },
      statuses: [],
      submitted: [],
      deferred: [],
      deliveries: 0,
      namedCalls: new Set(),
      changedInputs: new Set(),
    };
  }

  /** Loads a real task's saved step log, and sets the virtual clock to the broker's time `now`. */
  load(task: TestTask, entries: readonly LogEntry[], now: number): void {
    this.began = now;
    this.now = now;
    task.log.load(entries);
    for (const { index = 0, name, topic = "", count = 0, is_workflow } of entries.filter(
      ({ tag }) => tag === "spawn",
    )) {
      const related = entries.filter((entry) => entry.index === index);
      const ids = related.find(({ kind }) => kind === "spawned")?.children ?? [];
      const ended = new Set(related.filter(({ kind }) => kind === "outcome").map(({ child }) => child));
      for (let child = 0; child < count; child++) {
        if (ended.has(child)) continue;
        const open = this.newTask({
          id: ids[child] ?? "",
          attempt: 1,
          attributes: childAttributes(is_workflow),
          publish_time: now,
        });
        this.#children.add({ ...open, topic, parent: task.log, place: { index, name, child }, isLoaded: true });
      }
    }
  }

  after(ms: number, fire: () => void): void {
    if (ms) this.#timers.push({ at: this.now + ms, fire });
    else fire();
  }

  deliveryOf(task: TestTask, mutations?: Mutations): Delivery {
    const host: StepHost = {
      append: (entries) => Promise.resolve(this.#append(task, entries)),
      read: (after) => Promise.resolve(task.log.read(after)),
      encodeChild: (origin, options) => Promise.resolve(this.#encodeChild(origin, options)),
      warn: () => undefined,
      simulation: {
        restarts: this.#restarts,
        mutations,
        deferredNames: () => task.deferred.map(({ name }) => name),
        wait: (parked) => this.#wait(task, parked),
      },
    };
    const report: Delivery["report"] = ({ status, checkpoint }) => {
      if (status !== undefined) task.statuses.push(status);
      if (checkpoint !== undefined) task.message = { ...task.message, checkpoint };
      return Promise.resolve();
    };
    return { message: task.message, report, host };
  }

  /** Delivers a task until its handler ends. After a failure, the next call is the next attempt. */
  async run<R>(task: TestTask, handler: Handler<R>, restarts: boolean): Promise<R> {
    this.#restarts = restarts;
    // Forget the calls of the last run. The code may have changed since, and a workflow detects divergence itself.
    if (isWorker(handler) && handler.isWorkflow) task.namedCalls = new Set();
    this.#workers = isWorker(handler) ? [...this.surroundings.workers, handler] : this.surroundings.workers;
    for (;;) {
      const ending = await this.#deliver(task, handler);
      if (!ending.parked) return ending.value;
      if (!ending.parked.wait || ending.parked.isHold) throw ending.parked;
      await this.#wait(task, ending.parked);
    }
  }

  async #deliver<R>(task: TestTask, handler: Handler<R>): Promise<Ending<R>> {
    for (;;) {
      const mutations = this.#restarts ? new Mutations(task.changedInputs, () => readableData(ctx)) : undefined;
      const ctx: Context = new Context(
        this.surroundings.client,
        this.deliveryOf(task, mutations),
        this.surroundings.readInteger,
      );
      this.surroundings.stub(ctx, task);
      task.deliveries++;
      const { recorded } = task.log;
      try {
        const value = await runAsTask(ctx, () => ctx.drive("", async () => handler(ctx as never)));
        if (ctx.parked) return { parked: ctx.parked };
        this.#checkReplay(task, ctx);
        const record = ctx.entriesWithAck() ?? [];
        const refusal = this.#append(task, { emit: [], record });
        if (refusal) throw new StepRefused(record[0]?.name ?? "", refusal.type, refusal.message);
        if (!task.successor) submitDeferred(task, "done");
        return { value };
      } catch (error) {
        if (ctx.parked?.isHold) return { parked: ctx.parked };
        if (!ctx.parked) {
          if (ctx.hasFailedForGood || isPermanent(error) || ctx.isLastAttempt) submitDeferred(task, "failed");
          task.message = { ...task.message, attempt: task.message.attempt + 1 };
          task.namedCalls = new Set();
          throw error;
        }
        this.#checkReplay(task, ctx);
        if (!(this.#restarts && ctx.parked.wait && task.log.recorded > recorded)) return { parked: ctx.parked };
      }
    }
  }

  /**
   * Throws if a replay has not reached all calls of the previous delivery. Only a task with a checkpoint may skip some.
   */
  #checkReplay(task: TestTask, ctx: Context): void {
    if (!this.#restarts || ctx.checkpointBytes) return;
    const missed = [...task.namedCalls].find((call) => !ctx.namedCalls.has(call));
    task.namedCalls = ctx.namedCalls;
    if (!missed) return;
    const advice = "names and branches may depend only on the task's data and on recorded values";
    throw new PermanentError(`the handler is not replay-safe: a replay did not reach the ${missed}; ${advice}`);
  }

  /** Runs children and advances the time until the task can continue. Throws if nothing will continue it. */
  async #wait(task: TestTask, parked: Parked): Promise<void> {
    task.log.park(parked);
    while (task.log.readyAt > this.now) {
      const child = this.#readyChild();
      if (child) await this.#runChild(child);
      else if (!this.#advance(task)) throw parked;
    }
  }

  #readyChild(): TestChild | undefined {
    for (const child of this.#children) if (child.log.readyAt <= this.now && this.#isServed(child)) return child;
    return undefined;
  }

  #isServed({ topic, isLoaded }: TestChild): boolean {
    if (this.surroundings.replies.has(topic)) return true;
    return !isLoaded && this.#workers.some((worker) => serves(worker, topic));
  }

  /** Moves to the next time at which something happens. Returns false if there is none. */
  #advance(task: TestTask): boolean {
    const children = [...this.#children];
    const unserved = children.find((child) => !this.#isServed(child));
    const isJoining = [task, ...children].some(({ log }) => log === unserved?.parent && log.isJoining);
    if (unserved?.isLoaded && isJoining)
      throw new NoResponder(
        `a loaded log lacks the data of its child on ${unserved.topic}; add the child's result to \`replies\``,
      );
    if (unserved && isJoining)
      throw new NoResponder(`the test context has no entry for "${unserved.topic}" in \`workers\` or \`replies\``);
    const waiting = [task, ...children.filter((child) => this.#isServed(child))];
    const times = [...waiting.map(({ log }) => log.readyAt), ...this.#timers.map(({ at }) => at)];
    const next = times.reduce((a, b) => Math.min(a, b));
    if (next === Infinity) return false;
    this.now = next;
    const due = this.#timers.filter(({ at }) => at <= next);
    this.#timers = this.#timers.filter(({ at }) => at > next);
    for (const timer of due) timer.fire();
    return true;
  }

  async #runChild(child: TestChild): Promise<void> {
    const { replies } = this.surroundings;
    const worker = replies.has(child.topic) ? undefined : this.#workers.find((each) => serves(each, child.topic));
    const reply = () => {
      const value = replies.get(child.topic);
      if (value instanceof Error) throw value;
      return value;
    };
    const retries = worker?.retries ?? 0;
    const { attempt } = child.message;
    const isLastAttempt = () => attempt - child.log.retryBase > retries;
    child.message = { ...child.message, is_last_attempt: isLastAttempt() };
    try {
      const ending = await this.#deliver(child, worker ?? reply);
      const lenMax = resultLenMax(child.message.attributes, worker?.isWorkflow);
      const result = ending.parked || worker?.storeResult === false ? null : ending.value;
      if (ending.parked) child.log.park(ending.parked);
      else if (child.successor) this.#continue(child, child.successor);
      else this.#end(child, { state: "done", value: storedResult(result, lenMax) });
    } catch (error) {
      const failure = failureOf(error);
      if (failure.permanent || isLastAttempt()) this.#end(child, { state: "dead_lettered", error: failure });
      else child.log.readyAt = this.now + (failure.delayMs ?? 0);
    }
  }

  /** Replaces a child that has called `continueWith` by its successor. */
  #continue(child: TestChild, message: NewMessage): void {
    this.#remove(child);
    const { topic, parent, place, deferred } = child;
    const attributes = successorAttributes(child, message);
    const task = this.#newChild(topic, { ...message, attributes, key: child.message.key });
    this.#children.add({ ...task, topic, parent, place, deferred });
  }

  #newChild(topic: string, message: NewMessage): TestTask {
    const id = `${topic}@${++this.#childCount}`;
    return this.newTask({ ...message, id, attempt: 1, publish_time: this.now, idempotency_key: `test:${id}` });
  }

  #remove(child: TestChild): void {
    this.#children.delete(child);
    // Drop the child's own children: nothing can join them now, and tasks that each spawn the next would never end.
    if (child.log.recorded)
      for (const other of this.#children) if (other.parent === child.log) this.#children.delete(other);
  }

  #end(child: TestChild, outcome: Pick<LogEntry, "value" | "error"> & { state: string }): void {
    this.#remove(child);
    const is_failure = outcome.state !== "done";
    child.parent.add({ kind: "outcome", ...child.place, task: child.message.id, is_failure, ...outcome });
  }

  #encodeChild(origin: Submitted, options: Options): NewMessage {
    const attributes = attributesOf(options);
    const message = {
      ...encodeLabelled(origin.data, attributes),
      attributes,
      key: attributes[`${PREFIX}fairness-key`],
    };
    this.#origins.set(message, origin);
    return message;
  }

  #append(task: TestTask, entries: Entries): Refusal | undefined {
    const refusal = task.log.append(entries, task.message.attempt);
    if (!refusal) for (const step of entries.record) this.#publish(task, step);
    return refusal;
  }

  #publish(parent: TestTask, { index, name, spawn, withdraws, is_workflow }: Indexed<NewStep>): void {
    if (withdraws) parent.deferred = parent.deferred.filter((deferred) => !withdraws.includes(deferred.name));
    if (!spawn) return;
    const { on, messages } = spawn;
    if (spawn.is_successor) {
      parent.successor = messages[0];
      return;
    }
    if (on) {
      for (const task of messages.flatMap((each) => this.#origins.get(each) ?? []))
        parent.deferred.push({ name, on, task });
      return;
    }
    const topic = topicName(spawn.topic);
    const children = messages.map((message, number) => {
      const attributes = { ...message.attributes, ...childAttributes(is_workflow) };
      const task = this.#newChild(topic, { ...message, attributes });
      const origin = this.#origins.get(message);
      if (origin) parent.submitted.push(origin);
      const { delay = 0, at } = origin?.options ?? {};
      task.log.readyAt = this.now + (at === undefined ? millis(delay) : unixMs(at) - Date.now());
      this.#children.add({ ...task, topic, parent: parent.log, place: { index, name, child: number } });
      return task.message.id;
    });
    parent.log.add({ kind: "spawned", index, name, is_failure: false, children });
  }
}

export function successorAttributes({ message }: TestTask, successor: NewMessage): Attributes {
  const inherited = Object.entries(message.attributes).filter(
    ([name]) => name !== CONTENT_TYPE && name !== PAYLOAD_TYPE,
  );
  const chain = { [`${PREFIX}root-msg-id`]: message.id, [FIRST_TASK]: String(parseTaskId(message.id).offset) };
  return { ...chain, ...Object.fromEntries(inherited), ...successor.attributes };
}

function readableData(ctx: Context): unknown {
  try {
    return ctx.data;
  } catch (error) {
    if (error instanceof InvalidPayload) return undefined;
    throw error;
  }
}

function childAttributes(isOfWorkflow = false): Attributes {
  return isOfWorkflow ? { [ALLOW_LARGE_RESULT]: "true" } : {};
}

function submitDeferred({ deferred, submitted }: TestTask, end: string): void {
  for (const { on, task } of deferred.splice(0)) {
    if (on.includes(end)) submitted.push(task);
  }
}

function serves({ topic: pattern }: Worker, topic: string): boolean {
  const parts = pattern.split("*").map((part) => part.replace(/[^\w/-]/g, "\\$&"));
  return new RegExp(`^${parts.join("[^/]*")}$`).test(topic);
}
