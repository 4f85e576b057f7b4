// Keeps a check from hanging, or from ending with the exit code 0, because of what a handler does.

import { writeSync } from "node:fs";
import { startThread } from "../processes/thread.js";
import type { Log } from "../transport/log.js";

export const TICK_MS = 250;

export interface WatchdogData {
  /** A counter that the main thread increments as long as its event loop is not blocked. */
  heartbeat: Int32Array;
  timeoutMs: number;
}

/** Starts a thread that ends the process if a handler blocks the event loop, because no timer can fire then. */
export function failIfBlocked(timeoutMs: number, logger: Log): void {
  const heartbeat = new Int32Array(new SharedArrayBuffer(Int32Array.BYTES_PER_ELEMENT));
  setInterval(() => Atomics.add(heartbeat, 0, 1), TICK_MS).unref();
  const data: WatchdogData = { heartbeat, timeoutMs };
  startThread("../check/watchdog-thread.js", data, logger);
}

/** Turns a `process.exit(0)` of the application into a failure, unless the check has passed. */
export function failOnEarlyExit(hasPassed: () => boolean): void {
  process.on("exit", (code) => {
    if (code || hasPassed()) return;
    process.exitCode = 1;
    writeSync(1, "failed: the process has ended before the check\n");
  });
}
