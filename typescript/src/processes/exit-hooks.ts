// Runs the application's `beforeExit` listeners, which `process.exit` skips.
//
// The command cannot wait for Node.js to emit that event, because an open connection pool would prevent it.

import { sleep } from "../transport/async.js";
import type { Logger } from "../transport/transport.js";
import { failureOf, reasonOf } from "../workers/outcome.js";

const POLL_MS = 20;
const TICK_MS = 200;
/** The time that the listeners have after the grace period. A pause of the whole process uses up only one tick. */
const OVERTIME_TICKS = 10;
/** The time for work that a listener has started without returning a promise. It may be an idle connection. */
const BACKGROUND_POLLS = 50;

/** Calls each listener once, and waits for all of them while `hasGrace` holds, and 2 s longer. */
export async function runExitHooks(logger: Logger, hasGrace: () => boolean): Promise<void> {
  if (!process.listenerCount("beforeExit")) return;
  // A listener may call `process.exit` with a code of its own, which says nothing about the workers.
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

async function callHook(listener: (code: number) => unknown, logger: Logger): Promise<void> {
  try {
    await listener.call(process, Number(process.exitCode ?? 0));
  } catch (error) {
    logger.error(`a beforeExit listener has failed: ${JSON.stringify(reasonOf(failureOf(error)))}`);
  }
}

/** Leaves out the kinds of the standard streams, which Node.js opens on first use. */
function countResources(): number {
  return process.getActiveResourcesInfo().filter((kind) => kind !== "PipeWrap" && kind !== "TTYWrap").length;
}
