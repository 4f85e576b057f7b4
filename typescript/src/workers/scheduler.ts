// Decides which worker of this process may pull and which task may run. It does no I/O, and reads no clock.
//
// Invariant: a worker asks for no more tasks than can start at once, unless it is an attached consumer.
// Invariant: a suspect (a task that may have killed a worker) starts in this process only when no pull is under way,
// and every other lease is on standby, where a crash costs no attempt.

import { Isolation, type TaskEffect, type TaskState } from "./isolation.js";

/** Handlers that may outlive their time limit without counting against the concurrency. */
export const OVERDUE_MAX = 32;
/** A slot takes its next task while the last is being settled, up to this many leases. */
const LEASES_PER_SLOT = 3;
/**
 * How long one worker's pending pull request may reserve idle child processes that other workers need. A rate-limited
 * queue always looks ready, although it keeps such requests waiting.
 */
export const KEEP_MS = 200;
/**
 * How long a worker delays its request for more tasks, so that child processes that have just taken a task can finish
 * it. Fetching for each child separately would double the requests.
 */
const LINGER_MS = 3;
/**
 * The interval of a worker's keep-alive requests. The broker counts a worker as live for 30 s after its last request.
 */
export const KEEP_ALIVE_MS = 15_000;

/** A pull for up to `max` tasks. With 0 it is a *peek*, which only reports whether a task is ready. */
export interface Call {
  max: number;
  waits: boolean;
}

export type Effect<Worker, Task> =
  { type: "call"; worker: Worker; call: Call } | { type: "interrupt"; worker: Worker } | TaskEffect<Task>;

export interface Plan<Worker, Task> {
  effects: Effect<Worker, Task>[];
  /** When to plan again if nothing happens before. */
  wakeAt: number;
}

interface WorkerState<Worker> {
  worker: Worker;
  concurrency: number;
  /** Whether the worker's handlers run in child processes. */
  isPooled: boolean;
  isStopped: boolean;
  /** Whether the worker can send a pull now. */
  isReady: boolean;
  call: Call | undefined;
  calledAt: number;
  answeredAt: number;
  isInterrupted: boolean;
  /** The number of tasks that the worker's pending pull may still deliver. */
  credit: number;
  /** Why the queue seems to have a task: the broker has reported one, or the last pull was full. */
  demand: "reported" | "presumed" | undefined;
  running: number;
  overdue: number;
  leases: number;
}

interface Held<Worker, Task> extends TaskState<Task> {
  owner: WorkerState<Worker>;
  isOverdue: boolean;
}

export class Slots<Worker, Task> {
  /** The workers, in the order in which they get idle child processes. */
  readonly #workers = new Map<Worker, WorkerState<Worker>>();
  readonly #tasks = new Map<Task, Held<Worker, Task>>();
  readonly #effects: Effect<Worker, Task>[] = [];
  readonly #isolation = new Isolation<Task>((effect) => this.#effects.push(effect));
  /** The tasks that must run alone and have a child process reserved. Each stays here until `plan` runs it. */
  readonly #starting = new Set<Held<Worker, Task>>();
  #idleChildren = 0;
  #wakeAt = Infinity;

  add(worker: Worker, { concurrency, isPooled }: { concurrency: number; isPooled: boolean }): void {
    this.#workers.set(worker, {
      worker,
      concurrency,
      isPooled,
      isStopped: false,
      isReady: false,
      call: undefined,
      calledAt: -Infinity,
      answeredAt: -Infinity,
      isInterrupted: false,
      credit: 0,
      demand: undefined,
      running: 0,
      overdue: 0,
      leases: 0,
    });
  }

  /** Schedules no more pulls for the worker, and releases its tasks that have not started. */
  stop(worker: Worker): void {
    const state = this.#workers.get(worker);
    if (!state) return;
    state.isStopped = true;
    state.isReady = false;
    for (const held of this.#tasks.values()) {
      if (held.owner === state && held.phase === "unstarted") this.#drop(held);
    }
  }

  /** Forgets a stopped worker that has no pull under way. */
  remove(worker: Worker): void {
    this.#workers.delete(worker);
  }

  setIdleChildren(count: number): void {
    this.#idleChildren = count;
  }

  /** Notes that the worker is ready to send its next pull. */
  ready(worker: Worker): void {
    const state = this.#workers.get(worker);
    if (state) state.isReady = !state.isStopped;
  }

  /**
   * Notes that a worker's pull has ended, and whether its queue seems to have more tasks. Call it after `admit` has
   * taken the pull's deliveries.
   */
  answered(worker: Worker, hasMore: boolean, now: number): void {
    const state = this.#workers.get(worker);
    if (!state?.call) return;
    if (!hasMore) state.demand = undefined;
    else state.demand = state.call.max ? "presumed" : "reported";
    if (state.call.max && state.isPooled) {
      this.#workers.delete(worker);
      this.#workers.set(worker, state);
    }
    state.answeredAt = now;
    state.call = undefined;
    state.credit = 0;
  }

  /** Returns how many tasks a worker may ask for as an attached consumer, whose requests cannot be interrupted. */
  capacity(worker: Worker): number {
    const state = this.#workers.get(worker);
    return state ? this.#capacity(state) : 0;
  }

  /**
   * Takes a delivery, and returns whether to call its handler now. Otherwise `plan` later runs or releases the task.
   */
  admit(worker: Worker, task: Task, isSuspect: boolean): boolean {
    const owner = this.#workers.get(worker);
    if (!owner) {
      this.#effects.push({ type: "release", task });
      return false;
    }
    const held: Held<Worker, Task> = {
      task,
      owner,
      isSuspect,
      phase: "unstarted",
      standby: isSuspect ? "on" : "off",
      hasLease: true,
      isOverdue: false,
      abandonedAt: Infinity,
      waits: 0,
      waitingSince: 0,
      isPaused: false,
    };
    const isAccepted = !owner.isStopped && this.#accepts(owner, isSuspect);
    this.#tasks.set(task, held);
    if (!owner.isPooled) this.#isolation.add(held);
    owner.credit = Math.max(0, owner.credit - 1);
    owner.running++;
    owner.leases++;
    if (!isAccepted) this.#drop(held);
    else if (!isSuspect) this.#begin(held);
    else if (owner.isPooled) {
      this.#starting.add(held);
      held.standby = "leaving";
      this.#effects.push({ type: "start", task });
    }
    return held.phase === "running";
  }

  /** Applies the broker's response to a request that puts a task's lease on standby, or starts the task. */
  confirmed(task: Task, isApplied: boolean, now: number): void {
    const held = this.#tasks.get(task);
    if (!held) return;
    if (held.phase !== "unstarted") this.#isolation.confirmed(held, now);
    else if (!isApplied) this.#drop(held);
    else {
      held.standby = "off";
      held.phase = "running";
      this.#effects.push({ type: "run", task });
    }
  }

  /** Notes that a handler begins to wait for another task. */
  beginWait(task: Task, now: number): void {
    const held = this.#tasks.get(task);
    if (held && !held.waits++) held.waitingSince = now;
  }

  /**
   * Notes that a handler has stopped waiting for another task, and returns whether it may continue now. Otherwise
   * `plan` resumes it later.
   */
  endWait(task: Task): boolean {
    const held = this.#tasks.get(task);
    if (!held) return true;
    held.waits--;
    held.isPaused = held.phase === "running" && held.hasLease && held.standby !== "off";
    return !held.isPaused;
  }

  /** Frees the slot of a handler that has exceeded its time limit. Returns false if too many such still run. */
  overdue(task: Task): boolean {
    const held = this.#tasks.get(task);
    if (held?.phase !== "running" || held.isOverdue) return true;
    held.isOverdue = true;
    return ++held.owner.overdue <= OVERDUE_MAX;
  }

  handlerEnded(task: Task): void {
    const held = this.#tasks.get(task);
    if (held) this.#end(held);
  }

  leaseEnded(task: Task, now: number): void {
    const held = this.#tasks.get(task);
    if (!held?.hasLease) return;
    held.hasLease = false;
    held.abandonedAt = now;
    held.owner.leases--;
    // End a task that has reserved a child process but not started in it. That frees the reservation, since the unused
    // child would never report itself idle again.
    if (held.phase === "running" && !this.#starting.has(held)) this.#isolation.resume(held);
    else this.#end(held);
  }

  /** Returns what to do after the events since the last plan. */
  plan(now: number): Plan<Worker, Task> {
    const workers = [...this.#workers.values()];
    const isPulling = workers.some(({ isPooled, call }) => !isPooled && call?.max);
    this.#wakeAt = this.#isolation.plan(now, isPulling);
    const pooled = this.#pooled();
    if (pooled.length) this.#shareChildren(pooled, now);
    for (const state of workers) {
      if (state.isStopped) continue;
      if (!state.isPooled && this.#isolation.isClosed && state.call?.max) this.#interrupt(state);
      if (!state.isReady) continue;
      const max = state.isPooled ? 0 : this.#capacity(state);
      if (max) this.#call(state, { max, waits: true }, now);
      else this.#watch(state, pooled.length > 1, now);
    }
    for (const held of this.#starting) if (held.phase === "running") this.#begin(held);
    return { effects: this.#effects.splice(0), wakeAt: this.#wakeAt };
  }

  #pooled(): WorkerState<Worker>[] {
    return [...this.#workers.values()].filter(({ isPooled, isStopped }) => isPooled && !isStopped);
  }

  #capacity(state: WorkerState<Worker>): number {
    if (!state.isPooled) return this.#isolation.isClosed ? 0 : room(state);
    const free = Math.max(0, this.#idleChildren - this.#starting.size);
    // Round up, so that every worker may ask for a task while a child process is free. Attached consumers cannot
    // take turns, because their requests cannot be interrupted.
    return Math.min(room(state), Math.ceil(free / Math.max(1, this.#pooled().length)));
  }

  #accepts(owner: WorkerState<Worker>, isSuspect: boolean): boolean {
    if (!owner.isPooled) return this.#isolation.accepts(isSuspect);
    // Check again for an idle child process, because one can die while a pull waits on its behalf.
    return this.#idleChildren > this.#starting.size;
  }

  #begin(held: Held<Worker, Task>): void {
    held.phase = "running";
    this.#starting.delete(held);
    if (held.owner.isPooled) this.#idleChildren = Math.max(0, this.#idleChildren - 1);
  }

  #drop(held: Held<Worker, Task>): void {
    this.#effects.push({ type: "release", task: held.task });
    this.#end(held);
  }

  #end(held: Held<Worker, Task>): void {
    if (held.phase !== "ended") {
      held.phase = "ended";
      held.owner.running--;
      if (held.isOverdue) held.owner.overdue--;
      this.#starting.delete(held);
      this.#isolation.resume(held);
    }
    if (held.hasLease) return;
    this.#tasks.delete(held.task);
    this.#isolation.remove(held);
  }

  /**
   * Divides the idle child processes among the workers whose queues have tasks. Interrupts pending pull requests that
   * reserve children which are needed elsewhere.
   */
  #shareChildren(pooled: WorkerState<Worker>[], now: number): void {
    const isAlone = pooled.length === 1;
    let free = this.#idleChildren - this.#starting.size - pooled.reduce((sum, { credit }) => sum + credit, 0);
    const wanting = pooled.filter((state) => state.isReady && room(state) && (isAlone || state.demand));
    let isShort = false;
    for (const [index, state] of wanting.entries()) {
      const max = Math.min(room(state), Math.ceil(free / (wanting.length - index)));
      if (max <= 0) {
        isShort = true;
        continue;
      }
      free -= max;
      if (state.running && state.demand === "presumed" && !this.#isDue(state.answeredAt + LINGER_MS, now)) continue;
      this.#call(state, { max, waits: isAlone || state.demand === "reported" }, now);
    }
    for (const state of pooled) {
      if (state.credit && (free < 0 || (isShort && this.#isDue(state.calledAt + KEEP_MS, now)))) this.#interrupt(state);
    }
  }

  /**
   * Schedules a pull for zero tasks for a worker that must not lease any right now. The pull registers the worker with
   * its queue, keeps it a live consumer, and reports whether tasks are ready.
   */
  #watch(state: WorkerState<Worker>, competes: boolean, now: number): void {
    // Send no keep-alive for a worker that cannot run tasks, or the broker would accept clients' requests for it.
    if (!room(state) || (state.isPooled && !this.#idleChildren && !this.#tasks.size)) return;
    if (state.isPooled && competes && !state.demand) this.#call(state, { max: 0, waits: true }, now);
    else if (!state.leases && this.#isDue(state.calledAt + KEEP_ALIVE_MS, now)) {
      this.#call(state, { max: 0, waits: false }, now);
    }
  }

  #isDue(time: number, now: number): boolean {
    if (time > now) this.#wakeAt = Math.min(this.#wakeAt, time);
    return time <= now;
  }

  #call(state: WorkerState<Worker>, call: Call, now: number): void {
    state.isReady = false;
    state.isInterrupted = false;
    state.call = call;
    state.calledAt = now;
    state.credit = call.max;
    this.#effects.push({ type: "call", worker: state.worker, call });
  }

  #interrupt(state: WorkerState<Worker>): void {
    if (state.isInterrupted || !state.call?.waits) return;
    state.isInterrupted = true;
    this.#effects.push({ type: "interrupt", worker: state.worker });
  }
}

/** Returns how many more tasks a worker's own limits allow. */
function room({ isStopped, concurrency, running, overdue, leases }: WorkerState<unknown>): number {
  const free = concurrency - running + Math.min(OVERDUE_MAX, overdue);
  return isStopped ? 0 : Math.max(0, Math.min(free, LEASES_PER_SLOT * concurrency - leases));
}
