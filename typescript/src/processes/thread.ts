// Starts the threads that keep watch while a handler blocks the event loop.

import { Worker as Thread } from "node:worker_threads";
import { asError } from "../errors.js";
import type { Log } from "../transport/log.js";

/** Runs a module of this folder in a thread that does not keep the process alive. A failure is only logged. */
export function startThread(name: string, data: unknown, logger: Log): Thread | undefined {
  const warn = (error: unknown) => {
    logger.warn(`a handler that blocks the event loop can delay a shutdown: ${name} failed: ${asError(error).message}`);
  };
  // The application's loaders and preloaded modules must not run again.
  const env = { ...process.env, NODE_OPTIONS: "" };
  try {
    const thread = new Thread(new URL(name, import.meta.url), { workerData: data, execArgv: [], env });
    thread.on("error", warn).unref();
    return thread;
  } catch (error) {
    warn(error);
    return undefined;
  }
}
