// The thread that ends a check whose event loop a handler blocks.

import { writeSync } from "node:fs";
import { workerData } from "node:worker_threads";
import { killProcess } from "../processes/exit.js";
import { sleep } from "../transport/async.js";
import { TICK_MS, type WatchdogData } from "./watchdog.js";

/** Extra time before the watchdog acts, so that the replay's own timeout, which can name the task, fires first. */
const MARGIN_MS = 2_000;
const EXIT_MS = 10_000;

const { heartbeat, timeoutMs } = workerData as WatchdogData;
// Count ticks instead of reading a clock, so that a pause of the whole process counts as only one tick.
for (let blockedMs = 0; blockedMs < timeoutMs + MARGIN_MS;) {
  const before = Atomics.load(heartbeat, 0);
  await sleep(TICK_MS);
  blockedMs = Atomics.load(heartbeat, 0) === before ? blockedMs + TICK_MS : 0;
}
try {
  writeSync(1, "failed: a handler has blocked the event loop for longer than --timeout\n");
  // `process.exit` would end only this thread. The inspector can interrupt JavaScript, but not a native call.
  const { Session } = await import("node:inspector");
  const session = new Session();
  session.connectToMainThread();
  session.post("Runtime.evaluate", { expression: "process.exit(1)" });
  session.disconnect();
  await sleep(EXIT_MS);
} finally {
  killProcess();
}
