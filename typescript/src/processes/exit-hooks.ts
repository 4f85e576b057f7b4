// Runs the application's `beforeExit` listeners, which `process.exit` skips.
//
// The command cannot wait for Node.js to emit `beforeExit`, because an open connection pool would prevent that.

import { sleep } from "../transport/async.js";
import type { Log } from "../transport/log.js";
import { failureOf, reasonOf } from "../workers/outcome.js";

const POLL_MS = 20;
const TICK_MS = 200;
/**
 * The time that `beforeExit` listeners have after the grace period. It is counted in ticks, so that a pause of the
 * whole process uses up only one.
 */
const OVERTIME_TICKS = 10;
/**
 * How many polls to wait for work that a listener has started without returning a promise. That work may be an idle
 * connection, which never ends.
 */
const BACKGROUND_POLLS = 50;

/** Calls each `beforeExit` listener once, and waits for them until 2 s after the shutdown's grace period ends. */
export async function runExitHooks(logger: Log, hasGrace: () => boolean): Promise<void> {
  if (!process.listenerCount("beforeExit")) return;
  // Preserve the workers' exit code, even if a `beforeExit` listener calls `process.exit` with another.
  const code = process.exitCode ?? 0;
  process.prependOnceListener("exit", () => (process.exitCode = code));
  await sleep(0);
  const resourcesBefore = countResources();
  const listeners = process.rawListeners("beforeExit") as ((code: number) => unknown)[];
  const finished = new AbortController();
  void Promise.all(listeners.map((listener) => callHook(listener, logger))).then(() => finished.abort());
  for (let tick = 0; !finished.signal.aborted && tick < OVERTIME_TICKS;) {
    await sleep(TICK_MS, finished.signal);
    if (!hasGrace()) tick++;
  }
  if (!finished.signal.aborted) {
    logger.warn("exiting before the beforeExit listeners have finished; to allow more time, raise --grace");
    return;
  }
  for (let poll = 0; poll < BACKGROUND_POLLS; poll++) {
    await sleep(POLL_MS);
    if (countResources() <= resourcesBefore) return;
  }
  logger.warn("exiting although a beforeExit listener has left a timer or a connection; only its promise is awaited");
}

async function callHook(listener: (code: number) => unknown, logger: Log): Promise<void> {
  try {
    await listener.call(process, Number(process.exitCode ?? 0));
  } catch (error) {
    logger.error(`a beforeExit listener has failed: ${JSON.stringify(reasonOf(failureOf(error)))}`);
  }
}

/**
 * Counts the resources that keep the event loop alive. Leaves out pipes and terminals, because Node.js opens the
 * standard streams on first use.
 */
function countResources(): number {
  return process.getActiveResourcesInfo().filter((kind) => kind !== "PipeWrap" && kind !== "TTYWrap").length;
}
