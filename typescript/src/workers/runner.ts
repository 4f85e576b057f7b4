// Runs one worker: calls its handler for each delivery, enforces the time limit, and settles the outcome.
//
// Invariant: every attempt whose lease is still held is settled exactly once.

import type { Client } from "../client.js";
import { Context } from "../context.js";
import { logFields } from "../current.js";
import { asError, Refused, StepRefused, TimeoutError } from "../errors.js";
import type { Backend } from "../messaging/backend.js";
import { Consumer } from "../messaging/consumer.js";
import { Decoder } from "../messaging/decoder.js";
import { dropForeignReplyAddress, isRequest, reply, REPLY_AS_RESULT } from "../messaging/requests.js";
import { TooLarge } from "../transport/answers.js";
import { after } from "../transport/async.js";
import type { Log } from "../transport/log.js";
import type { Actions, Content } from "../transport/wire.js";
import { millis } from "../values/duration.js";
import { uniqueName } from "../values/names.js";
import { resultLenMax } from "../values/sizes.js";
import { subscribingOf } from "../values/subscribing.js";
import type { Worker } from "../worker.js";
import { attempt, interrupt, type Verdict } from "./attempt.js";
import { reportFailure } from "./call.js";
import { addWorker, capacity, removeWorker, ScheduledTask, type ScheduledWorker, update } from "./dispatcher.js";
import type { Executor } from "./executor.js";
import type { Lease } from "./lease.js";
import { failureOf, nackOf, REFUSALS, refusedResult, storedFailure, storedResult } from "./outcome.js";
import { OwnWaits } from "./own-waits.js";
import { type Feed, type Intake, NeedsAttachment, Puller, type Receiver, type Source } from "./puller.js";
import { type Call, OVERDUE_MAX } from "./scheduler.js";

/** How long closing waits for aborted handlers to clean up. */
const CLEANUP_MS = 1_000;
/** The time that workflows get, even without a grace period, to record which steps are running. */
const MARKING_MS = 250;
/** The smallest extension of a handler's time limit to make up for time in which the scheduler paused it. */
const EXTENSION_MS_MIN = 100;
/** How long a timed-out handler may take to stop before its task's status says that it still runs. */
const OVERDUE_REPORT_MS = 500;

export class Runner implements Intake, Receiver, ScheduledWorker {
  readonly source: Source;
  readonly concurrency: number;
  readonly #puller: Puller;
  #feed: Feed;
  /** Receives from the topics of a pattern that pulls cannot serve. */
  readonly #unpulled: Feed | undefined;
  /** Until the worker has started: the feeds for a topic that stores nothing, and for a type that pulls cannot serve. */
  #fallbacks: { unstored: Feed | undefined; attached: Feed } | undefined;
  readonly #logger: Log;
  readonly #timeoutMs: number;
  #running = 0;
  readonly #workflows = new Set<Context>();
  #isInterrupted = false;
  readonly #ownWaits: OwnWaits;

  constructor(
    private readonly client: Client,
    private readonly backend: Backend,
    readonly worker: Worker,
    private readonly onFailure: (error: Error) => void,
    private readonly executor?: Executor,
  ) {
    const { concurrency, subscription, retries, backoff, timeout, lease, isWorkflow } = worker;
    const [backoff_ms, lease_ms, timeoutMs] = [backoff, lease, timeout].map((given) =>
      given === undefined ? undefined : millis(given),
    );
    this.#logger = backend.transport.logger;
    this.concurrency = executor ? Math.min(executor.size, worker.options.concurrency ?? Infinity) : concurrency;
    this.#timeoutMs = timeoutMs ?? Infinity;
    this.#ownWaits = new OwnWaits(this.concurrency, this.#logger);
    const { topic } = worker;
    const name = uniqueName();
    const subscribing = subscribingOf(worker.options);
    const { type } = subscribing;
    const traits = { isWorkflow, isDefaultSubscription: worker.options.subscription === undefined };
    const { transport, settler } = backend;
    const decoder = new Decoder(transport, worker.readerVersion, { isWorker: true });
    this.source = { topic, subscription, worker: name, ...subscribing, retries, backoff_ms, lease_ms, ...traits };
    this.#puller = new Puller(transport, settler, decoder, this.source, this);
    const target = { topic, subscription, consumer: name, ...subscribing, type: type ?? "keep" };
    const hasDefaultConcurrency = worker.options.concurrency === undefined;
    const asWorker = { concurrency: this.concurrency, hasDefaultConcurrency, retries, backoff_ms, lease_ms, ...traits };
    const attached = new Consumer(transport, settler, decoder, { ...target, worker: asWorker }, this);
    // All pulls count as one consumer, so they can serve neither filters nor a type that selects one consumer.
    if (subscribing.key_filters || (type && type !== "shared" && type !== "key_shared")) {
      this.#feed = attached;
    } else {
      this.#feed = this.#puller;
      // A topic that stores nothing is no task queue, so it has no default subscription.
      const unstored = traits.isDefaultSubscription
        ? undefined
        : new Consumer(transport, settler, decoder, target, this);
      this.#fallbacks = { unstored, attached };
      if (topic.includes("*")) {
        const split = { ...target, worker: asWorker, splitsPattern: true };
        this.#unpulled = new Consumer(transport, settler, decoder, split, this, this.#puller.changed);
      }
    }
    addWorker(this, { concurrency: this.concurrency, isPooled: !!executor });
  }

  async start(): Promise<void> {
    const first = this.#feed;
    await first.start();
    this.#fallbacks = undefined;
    if (this.#feed !== first) await this.#feed.start();
    await this.#unpulled?.start();
  }

  fail(error: Error): void {
    let fallback: Feed | undefined;
    // A topic that stores nothing has no leases to pull.
    if (error instanceof Refused && error.reason === "non_reliable") fallback = this.#fallbacks?.unstored;
    else if (error instanceof NeedsAttachment) fallback = this.#fallbacks?.attached;
    if (fallback) this.#feed = fallback;
    else this.onFailure(error);
  }

  /** Starts no more tasks, waits up to `graceMs` for the running ones, and returns the rest to the queue. */
  async close(graceMs: number): Promise<void> {
    const { changed } = this.#feed;
    const feeds = this.#unpulled ? [this.#feed, this.#unpulled] : [this.#feed];
    update().stop(this);
    for (const feed of feeds) feed.stop();
    for (const ctx of this.#workflows) ctx.expectShutdown();
    if (this.#workflows.size) await changed.until(() => !this.#workflows.size, MARKING_MS);
    await changed.until(() => feeds.every(({ leases }) => !leases.size) || this.#isInterrupted, graceMs);
    await Promise.all(feeds.map((feed) => feed.close()));
    await changed.until(() => !this.#running, CLEANUP_MS);
    removeWorker(this);
  }

  /** Ends the grace period. */
  interrupt(): void {
    this.#isInterrupted = true;
    this.#feed.changed.notify();
  }

  capacity(): number {
    return capacity(this);
  }

  ready(): void {
    update().ready(this);
  }

  call(call: Call): void {
    this.#puller.call(call);
  }

  interruptCall(): void {
    this.#puller.interrupt();
  }

  isCrowded(): boolean {
    return !!this.#unpulled?.leases.size && !capacity(this);
  }

  answered(hasMore: boolean): void {
    update().answered(this, hasMore, performance.now());
  }

  wake(): void {
    if (this.#feed !== this.#puller || this.#unpulled) this.#feed.changed.notify();
  }

  deliver(lease: Lease): void {
    const { message } = lease;
    dropForeignReplyAddress(message.attributes, this.worker.subscription);
    message.is_last_attempt ||= isRequest(message.attributes) || !message.receipt;
    const task = new ScheduledTask(new Context(this.client, lease), lease, this.#runSuspect);
    if (update().admit(this, task, !!message.runs_alone)) void this.#run(task);
  }

  readonly #runSuspect = (task: ScheduledTask): void => {
    const { ctx, lease } = task;
    if (lease.hasEnded || lease.isFinishing) {
      update().handlerEnded(task);
      return;
    }
    this.#logger.warn(`task ${ctx.id} runs alone, because a worker has died`, logFields(ctx));
    void this.#run(task);
  };

  async #run(task: ScheduledTask): Promise<void> {
    const { ctx, lease } = task;
    this.#running++;
    if (this.worker.isWorkflow) this.#workflows.add(ctx);
    lease.onOwnWait = this.#ownWaits.update;
    lease.onLost = (error) => {
      this.#logger.warn(error.message, logFields(ctx));
      interrupt(ctx, error);
    };
    const verdict = await (this.executor ? this.#runInChild(this.executor, ctx, lease) : this.#runHere(task));
    if (verdict) void this.#settle(ctx, lease, verdict);
    this.#running--;
    this.#workflows.delete(ctx);
    lease.onOwnWait = undefined;
    if (lease.ownWaits) this.#ownWaits.remove(lease);
    update().handlerEnded(task);
    this.#feed.changed.notify();
  }

  /**
   * A handler in this process cannot be stopped, so its attempt fails as soon as its time is up. If later messages wait
   * for it, it fails only when the handler has ended, so that it overlaps neither them nor its retry.
   */
  async #runHere(task: ScheduledTask): Promise<Verdict | undefined> {
    const { ctx, lease } = task;
    let excusedMs = 0;
    let timedOut: Verdict | undefined;
    const expire = () => {
      const { pausedMs } = task;
      if (pausedMs > excusedMs) {
        cancelTimer = this.#limit(lease, Math.max(EXTENSION_MS_MIN, pausedMs - excusedMs), expire);
        excusedMs = pausedMs;
        return;
      }
      timedOut = this.#timeOut(ctx);
      if (lease.message.is_awaited) {
        if (timedOut) cancelTimer = after(OVERDUE_REPORT_MS, () => this.#reportOverdue(ctx, lease));
        return;
      }
      if (timedOut) void this.#settle(ctx, lease, timedOut);
      if (update().overdue(task)) return;
      const cause = `${OVERDUE_MAX} timed-out handlers are still running`;
      this.#logger.error(`task ${ctx.id} keeps its slot, because ${cause}`, logFields(ctx));
    };
    let cancelTimer = this.#limit(lease, this.#timeoutMs, expire);
    const verdict = await attempt(this.worker, ctx, this.#logger);
    cancelTimer();
    return lease.message.is_awaited ? (timedOut ?? verdict) : verdict;
  }

  /** Tells operators why the attempt goes on after its time limit. */
  #reportOverdue(ctx: Context, lease: Lease): void {
    const exceeded = `attempt ${ctx.attempt} has exceeded its time limit of ${this.#timeoutMs / 1000} s`;
    // The report fails only if the lease is lost, which is logged.
    lease.report({ status: `${exceeded}, and fails once its handler has stopped` }).catch(() => undefined);
  }

  /** A timed-out attempt fails only when its process has ended, so it cannot overlap its retry. */
  async #runInChild(executor: Executor, ctx: Context, lease: Lease): Promise<Verdict | undefined> {
    let cancelTimer: (() => void) | undefined;
    let timedOut: Verdict | undefined;
    const onStart = () => {
      cancelTimer = this.#limit(lease, this.#timeoutMs, () => (timedOut = this.#timeOut(ctx)));
    };
    const verdict = await executor.run({ worker: this.worker, ctx, lease, onStart });
    cancelTimer?.();
    return timedOut ?? verdict;
  }

  /**
   * Calls `expire` after `ms`, or later for a workflow whose steps have their own time limits. Returns a function that
   * cancels the timer.
   */
  #limit(lease: Lease, ms: number, expire: () => void): () => void {
    const check = () => {
      const leftMs = lease.excusedUntil + this.#timeoutMs - performance.now();
      if (leftMs > 0) cancel = after(leftMs, check);
      else expire();
    };
    let cancel = after(ms, check);
    return () => cancel();
  }

  /** Interrupts a handler at its time limit, and returns the failure, or undefined if it was already interrupted. */
  #timeOut(ctx: Context): Verdict | undefined {
    if (ctx.cancelled) return undefined;
    const error = new TimeoutError(`the handler exceeded its time limit of ${this.#timeoutMs / 1000} s`);
    interrupt(ctx, error);
    const failure = { ...failureOf(error), traceback: "" };
    reportFailure(this.#logger, ctx, failure);
    return { failure };
  }

  async #settle(ctx: Context, lease: Lease, verdict: Verdict): Promise<void> {
    lease.onLost = undefined;
    try {
      if (!(await this.#finish(ctx, lease, verdict))) {
        this.#logger.warn(
          `the lease of task ${lease.message.id} ended before its outcome was confirmed; it may run again`,
          logFields(ctx),
        );
      }
    } catch (error) {
      this.#logger.error(`cannot settle task ${lease.message.id}: ${asError(error).message}`, logFields(ctx));
      lease.end();
    }
  }

  /**
   * Parks or settles the task. Fails the attempt instead if the broker refuses to park it, or to store the step log
   * entries sent with its ack.
   */
  #finish(ctx: Context, lease: Lease, verdict: Verdict): Promise<boolean> {
    const { park, record } = verdict;
    const finished = park ? lease.finish("park", park) : this.#complete(lease, verdict);
    if (!park && !record) return finished;
    return finished.catch((error: unknown) => {
      if (!park && !(error instanceof StepRefused)) throw error;
      const failure = failureOf(error);
      reportFailure(this.#logger, ctx, failure, error);
      return this.#complete(lease, { failure });
    });
  }

  async #complete(lease: Lease, outcome: Verdict): Promise<boolean> {
    const { attributes } = lease.message;
    const { value, failure, record } = outcome;
    const entries = record ? { record } : {};
    // A failed request is acknowledged too, because its caller decides about a retry.
    if (isRequest(attributes)) await reply(this.backend, lease.message, outcome);
    else if (failure) return lease.finish("nack", nackOf(failure));
    const isStored = this.worker.storeResult || REPLY_AS_RESULT in attributes;
    if (!isStored || (!failure && value == null)) return lease.finish("ack", entries);
    const lenMax = resultLenMax(attributes, this.worker.isWorkflow);
    const result = failure ? storedFailure(failure) : storedResult(value, lenMax);
    return this.#ack(lease, result, entries).catch((error: unknown) => {
      if (error instanceof TooLarge) return this.#ack(lease, refusedResult(error), entries);
      throw error;
    });
  }

  #ack(lease: Lease, result: Content, entries: Actions["ack"]): Promise<boolean> {
    const { id } = lease.message;
    if (REFUSALS.has(result.content_type))
      this.#logger.warn(`task ${id} is done, but ${JSON.stringify(result.text)}`, logFields(lease.message));
    return lease.finish("ack", { ...entries, result });
  }
}
