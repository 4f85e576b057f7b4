// The child processes of `--processes`: keeps them running, and hands tasks to them.
//
// Invariant: a task loses an attempt only in a child that has taken it, or after `DISPATCHES_MAX` children have died
// before taking it.

import { asError } from "../errors.js";
import { Condition, Deferred, onAbort, sleep } from "../transport/async.js";
import type { Log } from "../transport/log.js";
import { millis } from "../values/duration.js";
import type { Worker } from "../worker.js";
import type { Verdict } from "../workers/attempt.js";
import { reportFailure } from "../workers/call.js";
import type { Executor, Job } from "../workers/executor.js";
import { describeWorkers } from "./channel.js";
import { type Ending, exceedsMemory, Subprocess } from "./child-process.js";
import { DEFAULT_GRACE, type PoolLimits } from "./command.js";
import { endsWithin } from "./deadline.js";
import type { Launch } from "./launch.js";

const FIRST_BACKOFF_MS = 250;
const BACKOFF_MS_MAX = 10_000;
/** A child has this long to import the modules, or this many times as long as the supervisor took. */
const START_MS = 30_000;
const START_FACTOR = 5;
/** If this many children die before they take a task, the task itself is the likely cause. */
const DISPATCHES_MAX = 5;
/**
 * A task that finishes within this time waits for the tasks that started with it, so that one request can acknowledge
 * them all, and one can fetch their replacements.
 */
const GATHER_MS = 3;

interface Entry {
  job: Job;
  verdict: Deferred<Verdict | undefined>;
  dispatches: number;
}

interface Slot {
  /** How long the slot's last child process took to start, or to fail. */
  startMs: number;
}

export class Pool implements Executor {
  readonly size: number;
  /** For each idle child, the promise of its next task. */
  readonly #idle = new Set<Deferred<Entry | undefined>>();
  /**
   * The tasks that wait for a child process. Either their child died before it took them, or a pull request that could
   * not be interrupted has delivered too many.
   */
  readonly #waiting = new Set<Entry>();
  readonly #stopping = new AbortController();
  readonly #slots: Promise<void>[];
  readonly #running = new Set<{ startedAt: number }>();
  readonly #taskEnded = new Condition();
  readonly #startLimitMs: number;
  #hasGrace = () => true;
  #readyChildren = 0;
  #onIdle: ((count: number) => void) | undefined;

  constructor(
    private readonly limits: PoolLimits,
    private readonly launch: Launch,
    private readonly workers: readonly Worker[],
    private readonly logger: Log,
    private readonly graceMs: number,
  ) {
    this.size = limits.processes;
    // Scale the startup timeout with the pool's size, because the child processes start together and may share one
    // core.
    this.#startLimitMs = Math.max(START_MS, Math.max(START_FACTOR, 2 * this.size) * performance.now());
    this.#slots = Array.from({ length: this.size }, () => this.#keepSlot());
  }

  onIdle(listener: (count: number) => void): void {
    this.#onIdle = listener;
    listener(this.#idle.size);
  }

  run(job: Job): Promise<Verdict | undefined> {
    const entry: Entry = { job, verdict: new Deferred(), dispatches: 0 };
    const dropIfWaiting = () => {
      if (this.#waiting.delete(entry)) entry.verdict.resolve(undefined);
    };
    entry.verdict.onEnd(onAbort(job.ctx.signal, dropIfWaiting));
    this.#enqueue(entry);
    return entry.verdict.promise;
  }

  stop(hasGrace: () => boolean): void {
    this.#hasGrace = hasGrace;
    this.#stopping.abort();
    for (const next of this.#idle) next.resolve(undefined);
    for (const { job } of this.#waiting) job.lease.release();
  }

  async close(): Promise<void> {
    await Promise.all(this.#slots);
  }

  get #isStopped(): boolean {
    return this.#stopping.signal.aborted;
  }

  #enqueue(entry: Entry): void {
    const [next] = this.#idle;
    if (next) next.resolve(entry);
    else this.#waiting.add(entry);
    if (this.#isStopped) entry.job.lease.release();
  }

  /** Runs one child after another. It waits longer after each one that ends without having taken a task. */
  async #keepSlot(): Promise<void> {
    const slot: Slot = { startMs: 0 };
    for (let failures = 0; !this.#isStopped;) {
      const child = await this.#startChild(slot).catch((error: unknown) => this.#failToStart(asError(error)));
      if (child) await this.#serve(child);
      if (child?.tasksTaken) failures = 0;
      else await sleep(Math.min(BACKOFF_MS_MAX, FIRST_BACKOFF_MS * 2 ** failures++), this.#stopping.signal);
    }
  }

  async #startChild(slot: Slot): Promise<Subprocess> {
    const child = await Subprocess.start(this.launch, this.limits, this.logger);
    const startedAt = performance.now();
    // Allow twice the time of the last start, so that an import that is merely slow gets enough time in the end.
    const limitMs = Math.max(this.#startLimitMs, 2 * slot.startMs);
    const starting = child.ready.finally(onAbort(this.#stopping.signal, () => child.kill()));
    const isInTime = await endsWithin(starting, limitMs);
    slot.startMs = performance.now() - startedAt;
    if (!isInTime) {
      child.kill();
      await child.ended;
      throw new Error(`process ${child.pid} has not imported the modules within ${Math.round(limitMs / 1000)} s`);
    }
    const ready = await starting;
    if (!ready) throw new Error(`it ${await child.ended}`);
    const hasSameWorkers = ready.workers === describeWorkers(this.workers);
    if (hasSameWorkers && ready.residentBytes <= this.limits.bytesPerChild) return child;
    await child.retire();
    if (hasSameWorkers) throw new Error(`before any task, it ${exceedsMemory(ready.residentBytes, this.limits)}`);
    throw new Error("the modules now export other workers; restart the command");
  }

  #failToStart(error: Error): undefined {
    if (this.#isStopped) return;
    this.logger.error(`cannot start a child process, retrying: ${error.message}`);
    if (this.#readyChildren) return;
    for (const { job } of this.#waiting) job.lease.release("no child process can start");
  }

  async #serve(child: Subprocess): Promise<void> {
    let idle: Deferred<Entry | undefined> | undefined;
    void child.ended.then((how) => {
      if (!idle || idle.isDone) return;
      this.logger.warn(`idle child process ${child.pid} ${how}`);
      idle.resolve(undefined);
    });
    this.#readyChildren++;
    while (child.isUsable && !this.#isStopped) {
      idle = this.#nextEntry();
      const entry = await idle.promise;
      if (entry) await this.#runIn(child, entry);
    }
    this.#readyChildren--;
    // An exiting child process cannot be replaced until it is gone. So grant it the shutdown grace period only if the
    // user has configured a longer one than the default.
    const graceEndsAt = this.graceMs > millis(DEFAULT_GRACE) ? performance.now() + this.graceMs : 0;
    await child.retire(() => this.#hasGrace() && performance.now() < graceEndsAt);
  }

  /**
   * Returns the promise of a child's next task: the one that has waited longest. If none waits, reports the child as
   * idle.
   */
  #nextEntry(): Deferred<Entry | undefined> {
    const next = new Deferred<Entry | undefined>();
    const [oldest] = this.#waiting;
    if (oldest) {
      this.#waiting.delete(oldest);
      next.resolve(oldest);
      return next;
    }
    this.#idle.add(next);
    this.#onIdle?.(this.#idle.size);
    next.onEnd(() => {
      this.#idle.delete(next);
      this.#onIdle?.(this.#idle.size);
    });
    return next;
  }

  async #gather(running: Promise<Ending>): Promise<Ending> {
    const run = { startedAt: performance.now() };
    this.#running.add(run);
    const ending = await running;
    this.#running.delete(run);
    this.#taskEnded.notify();
    const leftMs = run.startedAt + GATHER_MS - performance.now();
    const isLast = () => ![...this.#running].some(({ startedAt }) => run.startedAt - startedAt < GATHER_MS);
    if (leftMs > 0) await this.#taskEnded.until(isLast, leftMs);
    return ending;
  }

  async #runIn(child: Subprocess, entry: Entry): Promise<void> {
    const { job, verdict } = entry;
    const running = child.run(job, this.workers.indexOf(job.worker));
    const stopListening = job.worker.isWorkflow
      ? onAbort(this.#stopping.signal, () => child.announceShutdown())
      : undefined;
    const ending = await this.#gather(running).finally(stopListening);
    if (job.ctx.cancelled) {
      await child.retire();
      verdict.resolve(undefined);
    } else if (ending.type === "done") verdict.resolve(ending.verdict);
    else if (!ending.wasTaken && ++entry.dispatches < DISPATCHES_MAX) this.#enqueue(entry);
    else {
      reportFailure(this.logger, job.ctx, ending.failure);
      verdict.resolve({ failure: ending.failure });
    }
  }
}
