// Gives a task the errors that escape its handler: an unhandled rejection, or an exception in a timer or a listener.

import type { Context } from "../context.js";
import { currentTask, isInTimer, originTask } from "../current.js";

let fatalListener: ((error: unknown) => void) | undefined;
let isInstalled = false;

/** Calls `listener` with each error of the task that would otherwise end the process, also after the task has ended. */
export function onStrayError(ctx: Context, listener: (error: unknown) => void): void {
  ctx.links.onStrayError = listener;
  install();
}

/** Calls `listener` before Node.js exits on an uncaught error that neither a task nor another listener handles. */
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
 * Routes an uncaught error to its task, by adding a one-time `uncaughtException` listener just before that event fires.
 * A permanent listener would also swallow errors that belong to no task.
 */
function claim(error: unknown, origin: string): void {
  // Do not swallow the error of an I/O callback that outlives its handler. It may belong to a shared connection, on
  // which later tasks would fail or hang.
  const ctx = origin === "unhandledRejection" || isInTimer() ? originTask() : currentTask();
  const listener = ctx?.links.onStrayError;
  if (isHandledByApplication()) return;
  if (listener) process.once("uncaughtException", () => listener(error));
  else if (!process.listenerCount("uncaughtException")) fatalListener?.(error);
}

function isHandledByApplication(): boolean {
  const runtime: Partial<NodeJS.Process> = process;
  // Ignore the `uncaughtException` listeners of Sentry and `node:domain`: by themselves, they let the process exit.
  const decides = (listener: { name: string }) =>
    !("_errorHandler" in listener) && listener.name !== "domainUncaughtExceptionClear";
  return !!runtime.hasUncaughtExceptionCaptureCallback?.() || process.listeners("uncaughtException").some(decides);
}
