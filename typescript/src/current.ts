// Tracks the task on whose behalf code runs, across promises, timers and callbacks.

import type { Context } from "./context.js";

interface Current {
  ctx: Context;
  hasEnded: boolean;
}

const runtime: Partial<NodeJS.Process> = typeof process === "object" ? process : {};
const hooks = runtime.getBuiltinModule?.("node:async_hooks");
const storage = hooks && new hooks.AsyncLocalStorage<Current>();

export function runAsTask<T>(ctx: Context, work: () => T): T {
  return storage ? storage.run({ ctx, hasEnded: false }, work) : work();
}

/** Marks the current task as ended, so that background work left by its handler no longer counts as part of it. */
export function endCurrentTask(): void {
  const current = storage?.getStore();
  if (current) current.hasEnded = true;
}

/** Returns the context of the task whose handler is running here. */
export function currentTask(): Context | undefined {
  const current = storage?.getStore();
  return current?.hasEnded ? undefined : current?.ctx;
}

/** Returns the task that has started the running code, also if its handler has ended. */
export function originTask(): Context | undefined {
  return storage?.getStore()?.ctx;
}

/** Whether the callback of a timer is running. */
export function isInTimer(): boolean {
  const resource: { constructor?: { name: string } } | undefined = hooks?.executionAsyncResource();
  return ["Timeout", "Immediate"].includes(resource?.constructor?.name ?? "");
}

/** Returns the structured fields for a log message about a task. */
export function logFields({ id, attempt }: { id: string; attempt: number }): { taskId: string; taskAttempt: number } {
  return { taskId: id, taskAttempt: attempt };
}

export interface CurrentStep {
  owner: object;
  name: string;
  isRunning: boolean;
  /** Aborted when this try of the step exceeds its timeout, or the step loses a `ctx.race`. */
  limit?: AbortController;
  /** Combines `limit` with the signal of the task. Created on first use. */
  signal?: AbortSignal;
}

/** The async-local storage of the current step. It costs nothing until the first step runs. */
const steps = hooks && new hooks.AsyncLocalStorage<CurrentStep>();

export function runAsStep<T>(step: CurrentStep, work: () => T): T {
  return steps ? steps.run(step, work) : work();
}

/** Returns the step whose function has started the running code. */
export function currentStep(): CurrentStep | undefined {
  return steps?.getStore();
}

/** A function that takes part in `ctx.race`. */
export interface Contestant {
  owner: object;
  hasLost: boolean;
  onLoss(listener: () => void): void;
}

const contestants = hooks && new hooks.AsyncLocalStorage<Contestant>();

export function runAsContestant<T>(contestant: Contestant, work: () => T): T {
  return contestants ? contestants.run(contestant, work) : work();
}

/** Returns the function passed to `ctx.race` that has started the running code, if that race belongs to `owner`. */
export function currentContestant(owner: object): Contestant | undefined {
  const contestant = contestants?.getStore();
  return contestant?.owner === owner ? contestant : undefined;
}
