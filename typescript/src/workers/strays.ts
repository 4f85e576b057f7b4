// Gives a task the errors that escape its handler: an unhandled rejection, or an exception in a timer or a listener.

import type { Context } from "../context.js";
import { currentTask, isInTimer, originTask } from "../current.js";

const listeners = new WeakMap<Context, (error: unknown) => void>();
let fatalListener: ((error: unknown) => void) | undefined;
let isInstalled = false;

/** Calls `listener` with each error of the task that would otherwise end the process, also after the task has ended. */
export function onStrayError(ctx: Context, listener: (error: unknown) => void): void {
  listeners.set(ctx, listener);
  install();
}

/** Calls `listener` with an error that no task and no other listener takes, before Node.js prints it and exits. */
export function onFatalError(listener: (error: unknown) => void): void {
  fatalListener = listener;
  install();
}

function install(): void {
  if (isInstalled) return;
  isInstalled = true;
  const runtime: Partial<NodeJS.Process> = typeof process === "object" ? process : {};
  runtime.on?.("uncaughtExceptionMonitor", claim);
}

/**
 * Runs before the listeners of `uncaughtException`, and adds one only for this error. A permanent listener would also
 * keep the process alive after an error that belongs to no task.
 */
function claim(error: unknown, origin: string): void {
  // Do not swallow the error of an I/O callback that outlives its handler. It may belong to a shared connection, on
  // which later tasks would fail or hang.
  const ctx = origin === "unhandledRejection" || isInTimer() ? originTask() : currentTask();
  const listener = ctx && listeners.get(ctx);
  if (isHandledByApplication()) return;
  if (listener) process.once("uncaughtException", () => listener(error));
  else if (!process.listenerCount("uncaughtException")) fatalListener?.(error);
}

function isHandledByApplication(): boolean {
  const runtime: Partial<NodeJS.Process> = process;
  // The listeners of Sentry and of `node:domain` let the process end, unless there is another one.
  const decides = (listener: { name: string }) =>
    !("_errorHandler" in listener) && listener.name !== "domainUncaughtExceptionClear";
  return !!runtime.hasUncaughtExceptionCaptureCallback?.() || process.listeners("uncaughtException").some(decides);
}
