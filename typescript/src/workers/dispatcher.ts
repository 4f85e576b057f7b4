// Owns this process's scheduler (`Slots`), which the workers of all clients share, and carries out its decisions.

import type { Context } from "../context.js";
import { currentTask } from "../current.js";
import { after, Deferred, nextTurn } from "../transport/async.js";
import { baseName } from "../values/names.js";
import type { Lease } from "./lease.js";
import { type Call, type Effect, Slots } from "./scheduler.js";

export interface ScheduledWorker {
  call(call: Call): void;
  interruptCall(): void;
  /** Called when the worker may be able to take more tasks. */
  wake(): void;
}

/** One delivery, from its arrival until both its lease and its handler have ended. */
export class ScheduledTask {
  #resumed: Deferred<undefined> | undefined;
  #pausedAt = 0;
  #pausedMs = 0;

  constructor(
    readonly ctx: Context,
    readonly lease: Lease,
    readonly run: (task: ScheduledTask) => void,
  ) {
    ctx.links.scheduled = this;
    lease.onEnded = () => update().leaseEnded(this, performance.now());
  }

  /** How long the scheduler has paused the handler. That does not count towards its time limit. */
  get pausedMs(): number {
    return this.#pausedMs + (this.#resumed ? performance.now() - this.#pausedAt : 0);
  }

  pause(): Promise<undefined> {
    if (!this.#resumed) this.#pausedAt = performance.now();
    return (this.#resumed ??= new Deferred()).promise;
  }

  resume(): void {
    this.#pausedMs = this.pausedMs;
    this.#resumed?.resolve(undefined);
    this.#resumed = undefined;
  }
}

const slots = new Slots<ScheduledWorker, ScheduledTask>();
const workers = new Set<ScheduledWorker>();
let isPlanDue = false;
let cancelTimer: (() => void) | undefined;

/**
 * Returns the scheduler, so that the caller can report an event, and queues a scheduling pass. The events of one event
 * loop iteration share a pass, so that requests for new tasks are batched.
 */
export function update(): Omit<typeof slots, "plan" | "add" | "remove"> {
  if (!isPlanDue) void nextTurn().then(plan);
  isPlanDue = true;
  return slots;
}

export function capacity(worker: ScheduledWorker): number {
  return slots.capacity(worker);
}

export function addWorker(worker: ScheduledWorker, limits: { concurrency: number; isPooled: boolean }): void {
  workers.add(worker);
  slots.add(worker, limits);
}

export function removeWorker(worker: ScheduledWorker): void {
  workers.delete(worker);
  slots.remove(worker);
  update();
}

/**
 * Awaits `waiting`, which depends on a task of `topic`. If the caller is a handler, tells the scheduler, so that the
 * awaited task can run meanwhile.
 */
export async function waitForTask<T>(topic: string, waiting: Promise<T>): Promise<T> {
  const ctx = currentTask();
  if (ctx && baseName(ctx.topic) === baseName(topic)) {
    ctx.countOwnWait(1);
    const uncount = () => ctx.countOwnWait(-1);
    waiting.then(uncount, uncount);
  }
  const task = ctx?.links.scheduled;
  if (!(task instanceof ScheduledTask)) return waiting;
  update().beginWait(task, performance.now());
  try {
    return await waiting;
  } finally {
    if (!update().endWait(task)) await task.pause();
  }
}

function plan(): void {
  isPlanDue = false;
  const now = performance.now();
  const { effects, wakeAt } = slots.plan(now);
  cancelTimer?.();
  // Without workers, a timer would only keep the process alive.
  cancelTimer = workers.size ? after(wakeAt - now, update) : undefined;
  for (const effect of effects) perform(effect);
  for (const worker of workers) worker.wake();
}

function perform(effect: Effect<ScheduledWorker, ScheduledTask>): void {
  if (effect.type === "call") effect.worker.call(effect.call);
  else if (effect.type === "interrupt") effect.worker.interruptCall();
  else if (effect.type === "run") effect.task.run(effect.task);
  else if (effect.type === "resume") effect.task.resume();
  else if (effect.type === "release") effect.task.lease.release();
  else void changeStandby(effect.task, effect.type);
}

async function changeStandby(task: ScheduledTask, action: "start" | "standby"): Promise<void> {
  const isApplied = await task.lease.changeStandby(action).catch(() => false);
  update().confirmed(task, isApplied, performance.now());
}
