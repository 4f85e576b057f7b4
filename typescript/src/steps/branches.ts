// One run of a handler over its step log: reads the log, tracks the durable calls under way, and parks the task when
// all of them wait. A *branch* is one concurrent flow of the handler, such as an argument of `Promise.all`.
//
// When the task parks, the promises of its waiting calls stay pending forever. Rejecting them would run the handler's
// `catch` blocks as if the wait had failed, and cause unhandled rejections in branches that are not awaited yet.

import { asError, LeaseLost, Parked, Refused, StepRefused } from "../errors.js";
import { Condition, Deferred, nextTurn } from "../transport/async.js";
import { type LogPage, type NewStep, REASON_LEN_MAX } from "../transport/wire.js";
import { shortened } from "../values/codec.js";
import type { Call } from "./call.js";
import { LATE_POLL_MS, LateBranches, QUIET_MS } from "./late.js";
import { StepWriter } from "./log.js";
import type { WorkflowPolicy } from "./policy.js";
import { type Decision, type Moment, type Need, StepLog } from "./replay.js";
import type { StepHost } from "./store.js";
import { Turns } from "./turns.js";

/** How often the log is read for a waiting branch while another one is running. */
const POLL_MS = 1_000;
/**
 * A sentinel timestamp that sorts a durable call last while it awaits the divergence check (`Gate`). It also skips the
 * wait for the handler's slow branches, because `Gate` waits for them itself.
 */
const AT_GATE = Number.MAX_SAFE_INTEGER;
const REFUSAL_TYPES: Record<string, string> = {
  unsupported: "Unsupported",
  denied: "PermissionDenied",
  invalid: "Invalid",
  precondition: "Invalid",
};

/** What a run of a handler needs from the task's `Context`. */
export interface RunOwner {
  id: string;
  attempt: number;
  signal: AbortSignal;
  workflow(): WorkflowPolicy | undefined;
  /** Keeps the next `ms` from counting towards the time limit of a workflow's delivery. */
  allowTime(ms: number): void;
  /** Whether the log had entries when the task was delivered. */
  hasLog: boolean;
  /** Whether a call such as `progress` or `submit` is under way. */
  isBusy(): boolean;
  /**
   * Abandons the handler to park the task. Returns false if the handler was called directly, and so cannot be
   * abandoned.
   */
  leave(parked: Parked): boolean;
  /**
   * Puts the task on hold because its replay has diverged, even if its handler has already ended. Returns false if a
   * test has called the handler directly.
   */
  hold(held: Parked): boolean;
}

interface Waiter {
  need: Need;
  /** Resumes the blocked durable call if the step log now has what it waits for. */
  retry(): void;
  reject(error: Error): void;
}

export class StepRun {
  readonly log = new StepLog();
  readonly writer: StepWriter;
  readonly late = new LateBranches(this.log.path);
  /**
   * Whether to wait for branches of the handler that are slow to make their recorded calls. A workflow always waits.
   */
  awaitsLateBranches = false;
  /** Whether a unit test is about to restart the handler, because a step log entry has just been recorded. */
  isRestarting = false;
  /** Whether the handler has ended or is parked. */
  hasEnded = false;
  /** Counts the times that a call has begun, continued, waited or ended. */
  changes = 0;
  readonly #changed = new Condition();
  readonly #waiters = new Set<Waiter>();
  readonly #turns = new Turns((end) => this.#catchUp(end));
  /** The number of durable calls that are under way and not blocked. */
  #running = 0;
  /** Counts the calls that have begun or continued. */
  #starts = 0;
  #isWatching = false;
  #loaded: Promise<void> | undefined;
  /** The number of step log entries that workers have written in earlier deliveries. */
  #loadedLength: number | undefined;
  #readFailure: Error | undefined;
  /** How full the step log was, in percent, when this or an earlier delivery last warned about it. */
  #warnedLevel: number | undefined;

  constructor(
    readonly host: StepHost,
    readonly owner: RunOwner,
  ) {
    this.writer = new StepWriter(host, this.log, () => !!owner.workflow());
    this.log.path.renames.running = () => ({ names: owner.workflow()?.names ?? [], attempt: owner.attempt });
  }

  /**
   * Runs `work` once the step log is read. The task does not park or end meanwhile, unless `work` is blocked in
   * `until`.
   */
  async call<T>(step: string, work: () => Promise<T>): Promise<T> {
    this.#start();
    try {
      this.check();
      if (this.owner.hasLog) {
        await (this.#loaded ??= this.#read()).catch((error: unknown) => {
          throw this.#explain(step, error);
        });
      }
      this.#loadedLength ??= this.log.nextIndex;
      this.log.path.frontier.loaded = this.#loadedLength;
      this.#warnedLevel ??= this.log.usage.warningLevel;
      return await work();
    } finally {
      this.#stop();
    }
  }

  async record(step: NewStep): Promise<void> {
    this.check();
    await this.writer.record(step);
    this.#warnIfNearlyFull();
    this.isRestarting = !!this.host.simulation?.restarts;
    if (this.isRestarting) await this.until(() => ({ need: { step: step.name } }));
  }

  /**
   * Suspends a durable call until `resumed` resolves. Meanwhile it counts neither as running nor as waiting for the
   * step log.
   */
  async suspend(resumed: Promise<void>): Promise<void> {
    this.#stop();
    await resumed;
    this.#start();
  }

  /** Waits until the callback `decide` returns a value. Throws if the waiting `call` is cancelled first. */
  async until<T>(decide: () => Decision<T>, call?: Call): Promise<T> {
    if (call?.cancellation) throw call.cancellation;
    const first = decide();
    if (!first.need) return first.value;
    const decided = new Deferred<T>();
    const waiter: Waiter = {
      need: first.need,
      retry: () => {
        const decision = decide();
        if (decision.need) waiter.need = decision.need;
        else decided.resolve(decision.value);
      },
      reject: (error) => decided.reject(error),
    };
    decided.onEnd(() => {
      this.#waiters.delete(waiter);
      this.#start();
    });
    if (call) call.interrupt = (error) => decided.reject(error);
    this.#waiters.add(waiter);
    this.#stop();
    void this.#watch();
    return decided.promise;
  }

  /**
   * Delays the return of a completed durable call until all that completed before it, according to the step log, have
   * returned.
   */
  async takeTurn(step: string, end: Moment): Promise<void> {
    const isAlone = this.#running === 1 && !this.#waiters.size && !this.#mayHaveLateBranch(end[0]);
    if (isAlone && !this.log.hasRead(end[0])) return;
    await this.#turns.take(end).catch((error: unknown) => {
      throw this.#explain(step, error);
    });
  }

  /**
   * A sort key that makes a durable call return after all recorded calls, including those that a slow branch of the
   * handler has yet to replay.
   */
  get endOfReplay(): Moment {
    return [this.#loadedLength ?? 0, AT_GATE - 1, 0];
  }

  /**
   * Blocks a call until the log entry at `index` is the next to be returned, and a slow branch of the handler has had
   * time to make that entry's call.
   */
  takeTurnBefore(index: number): Promise<void> {
    return this.#turns.take([index + 1, -1, 0]);
  }

  /** Blocks a call until the other branches have replayed as far as they can. */
  takeTurnAfterReplay(): Promise<void> {
    return this.#turns.take([this.#loadedLength ?? 0, AT_GATE, 0]);
  }

  /** Runs `work`, and lets no durable call return to the handler meanwhile. */
  holdTurns(work: () => Promise<void>): Promise<void> {
    return this.#turns.hold(work);
  }

  /**
   * Returns where in the log's order a sleep has ended. Waits for pending writes first, because their entries may have
   * a time before the sleep's deadline.
   */
  async endOfSleep(step: string): Promise<Moment> {
    if (!this.log.hasRead(this.log.endOfSleep(step)[0] + 1)) {
      await this.#turns.hold(async () => {
        await this.writer.lastWrite?.catch(() => undefined);
        if (this.log.hasRead(this.log.nextIndex)) return;
        await this.refresh().catch((error: unknown) => {
          throw this.#explain(step, error);
        });
      });
    }
    return this.log.endOfSleep(step);
  }

  /** Forgets the calls that the handler has left behind, so that they cannot park the task while middleware runs. */
  dropWaiters(): void {
    this.#waiters.clear();
  }

  /** Signals a change: a durable call has ended, or is no longer blocked by the divergence check. */
  notify(): void {
    this.changes++;
    this.#changed.notify();
  }

  /** Waits for the next `notify`, or for `ms`. */
  nextChange(ms: number): Promise<void> {
    const seen = this.changes;
    return this.#changed.until(() => this.changes !== seen, ms);
  }

  /** Waits briefly for the next `notify`. Returns the milliseconds waited, not counting a stall of the process. */
  async poll(): Promise<number> {
    const began = performance.now();
    await this.nextChange(LATE_POLL_MS);
    return Math.min(LATE_POLL_MS, performance.now() - began);
  }

  /** Waits for the next `notify`, or for `ms`. A stall of the process does not count towards `ms`. */
  async nextChangeOrQuiet(ms: number): Promise<void> {
    const seen = this.changes;
    let waitedMs = 0;
    while (waitedMs < ms && this.changes === seen) waitedMs += await this.poll();
  }

  /**
   * Waits for the running steps, and sends the output. Throws if a failed read or write has left the state of the step
   * log unknown, even if the handler has caught that error.
   */
  async finish(): Promise<void> {
    this.hasEnded = true;
    this.#changed.notify();
    await this.#changed.until(() => !this.#running);
    await this.writer.finish();
    this.check();
  }

  /** Returns whether no call is running, apart from the `blocked` ones that wait in the divergence check. */
  isIdle(blocked = 0): boolean {
    return this.#running === blocked && !this.owner.isBusy();
  }

  /** Throws if the attempt was interrupted, or a failed read or write has left the state of the step log unknown. */
  check(): void {
    this.owner.signal.throwIfAborted();
    const failure = this.writer.failure ?? this.#readFailure;
    if (failure) throw failure;
  }

  #warnIfNearlyFull(): void {
    const { usage } = this.log;
    if (usage.warningLevel === this.#warnedLevel) return;
    this.#warnedLevel = usage.warningLevel;
    this.host.warn(usage.warning(this.owner.id));
  }

  #start(): void {
    this.#running++;
    this.#starts++;
    this.changes++;
  }

  #stop(): void {
    this.#running--;
    this.notify();
  }

  async #watch(): Promise<void> {
    if (this.#isWatching) return;
    this.#isWatching = true;
    while (this.#waiters.size && (await this.#nextRead())) {
      try {
        await this.#continueOrPark();
      } catch (error) {
        if (this.hasEnded) break;
        for (const waiter of this.#waiters) waiter.reject(this.#explain(waiter.need.step, error));
      }
    }
    this.#isWatching = false;
  }

  /**
   * Waits until all durable calls are blocked, or it is time to poll the step log. Returns false if the handler has
   * ended.
   */
  async #nextRead(): Promise<boolean> {
    const pollAt = performance.now() + POLL_MS;
    const isDue = () => this.hasEnded || this.isIdle() || performance.now() >= pollAt;
    do {
      await this.#changed.until(isDue, pollAt - performance.now());
      // Yield to the event loop, so that a branch whose call has just ended can make its next one.
      await nextTurn();
    } while (!isDue());
    return !this.hasEnded;
  }

  async #continueOrPark(): Promise<void> {
    // Park only after a read of the log that began after the last write, because only a read shows when a timer has
    // started.
    const idleAt = this.isIdle() ? this.#starts : undefined;
    this.check();
    const pause = this.isIdle() && this.#awaitLateBranch(this.log.nextIndex);
    if (pause) return pause;
    await this.refresh();
    if (this.hasEnded) return;
    if (idleAt !== this.#starts || !this.isIdle() || !this.#waiters.size) return;
    const { reason, timeoutMs, wait } = this.log.park([...this.#waiters].map(({ need }) => need));
    const parked = new Parked(shortened(reason, REASON_LEN_MAX), timeoutMs, new Uint8Array());
    parked.wait = wait;
    if (this.owner.leave(parked)) this.hasEnded = true;
    else if (this.host.simulation) await this.host.simulation.wait(parked);
    else throw parked;
  }

  /**
   * Lets durable calls that completed before the given moment return first. Returns a promise if that needs a wait or a
   * read of the step log. Only a read shows whether a pending sleep or join ended before this run's latest writes; a
   * wait for a signal records its own end.
   */
  #catchUp([entries, at]: Moment): Promise<void> | undefined {
    if (this.hasEnded) return undefined;
    const mayHaveEnded = !this.log.hasRead(entries) && [...this.#waiters].some(({ need }) => !need.signals);
    return mayHaveEnded ? this.refresh() : this.#awaitLateBranch(at === AT_GATE ? 0 : entries);
  }

  #mayHaveLateBranch(entries: number): boolean {
    return this.late.busy.size > 0 || (!!this.owner.workflow() && !!this.late.missing(entries));
  }

  /**
   * Pauses briefly if a slow branch of the handler may still make a durable call that belongs among the first `entries`
   * entries of the step log. Otherwise returns undefined.
   */
  #awaitLateBranch(entries: number): Promise<void> | undefined {
    const workflow = this.owner.workflow();
    if (!workflow && !this.awaitsLateBranches) return undefined;
    // In a unit test, never skip the wait for slow branches. That could put the task on hold by mistake, and only a
    // real broker would redeliver it.
    if (!this.late.shouldWait(entries, this.host.simulation ? undefined : workflow?.recentHolds)) return undefined;
    if (!this.late.waitedMs) this.owner.allowTime(QUIET_MS);
    return this.poll().then((ms) => {
      this.late.waitedMs += ms;
    });
  }

  /** Reads the new entries, and continues the calls that have waited for them. */
  async refresh(): Promise<void> {
    await this.#read();
    if (!this.hasEnded) for (const waiter of this.#waiters) waiter.retry();
  }

  /**
   * Reads the new log entries. Applies all pages at once, because a decision on a partial log could run a recorded step
   * again.
   */
  async #read(): Promise<void> {
    const pages: LogPage[] = [];
    for (let seen = this.log.seen; ;) {
      const page = await this.host.read(seen, this.owner.signal);
      pages.push(page);
      seen = page.entries.at(-1)?.position ?? seen;
      if (page.is_expired || (seen < page.len && !page.entries.length))
        throw (this.#readFailure = new LeaseLost("the step log of the task is no longer kept"));
      if (seen >= page.len) break;
    }
    for (const page of pages) this.log.addPage(page);
  }

  /** Returns the error of a call for which the log could not be read. */
  #explain(step: string, error: unknown): Error {
    if (!(error instanceof Refused)) return asError(error);
    const type = REFUSAL_TYPES[error.kind];
    return type ? new StepRefused(step, type, error.message) : (this.#readFailure = error);
  }
}
