// The watchdog thread. It enforces the deadline of a shutdown, and begins a shutdown when the launching process ends.
// It runs no code of the application.

import { writeSync } from "node:fs";
import { parentPort, workerData } from "node:worker_threads";
import { sleep } from "../transport/async.js";
import { BATCH_MAX } from "../transport/batch.js";
import { topicPath } from "../values/names.js";
import { fileRequests, killProcess } from "./exit.js";
import { hasEnded } from "./launch.js";
import { countWaitingSignals } from "./signal-pipes.js";
import { type Stop, TICK_MS, type ToWatchdog, type WatchdogData } from "./watchdog.js";

/** The event loop counts as blocked after this many ticks without a heartbeat. */
const BLOCKED_TICKS = 4;
/** How long after the grace period a blocked event loop may still recover. */
const RECOVERY_MS = 2_000;
/** How long after the shutdown's grace period the watchdog ends the worker process unconditionally. */
const OVERTIME_MS = 8_000;
/** The time limit of each stage of a forced exit. */
const STEP_MS = 3_000;

const { command, launcher, signalPipes, sources, graceMs, route, heartbeat, identity } = workerData as WatchdogData;
const receipts = new Set<string>();
let graceEndsAt = Infinity;
let wasSignalled = false;
let token: string | undefined;

function noteStop({ hasGrace }: Stop): void {
  graceEndsAt = Math.min(graceEndsAt, performance.now() + (hasGrace ? graceMs : 0));
}

function requestStop(stop: Stop): void {
  noteStop(stop);
  parentPort?.postMessage(stop);
}

function receive(message: ToWatchdog): void {
  if ("hasGrace" in message) {
    wasSignalled = true;
    noteStop(message);
  } else if ("token" in message) token = message.token;
  else if (message.isHeld) receipts.add(message.receipt);
  else receipts.delete(message.receipt);
}

/** Waits until the process must be ended by force, and returns the reason. */
async function watch(): Promise<string> {
  let lastBeat = 0;
  let silentTicks = 0;
  let lastSignals = 0;
  for (;;) {
    await sleep(TICK_MS);
    const beat = Atomics.load(heartbeat, 0);
    silentTicks = beat === lastBeat ? silentTicks + 1 : 0;
    lastBeat = beat;
    const isBlocked = silentTicks >= BLOCKED_TICKS;

    const signals = isBlocked ? countWaitingSignals(signalPipes) : 0;
    if (signals > lastSignals) {
      requestStop({ hasGrace: !wasSignalled });
      wasSignalled = true;
    }
    // Keep the highest count. If the pipe has many other signals, a read can miss a stop signal that an earlier read
    // saw.
    lastSignals = isBlocked ? Math.max(lastSignals, signals) : 0;
    if (graceEndsAt === Infinity && launcher && hasEnded(launcher)) requestStop({ hasGrace: true });

    const overdueMs = performance.now() - graceEndsAt;
    // Tell the main thread that the grace period is over. Its own timer started late if its event loop was blocked.
    if (overdueMs > 0) requestStop({ hasGrace: false });
    if (isBlocked && overdueMs > RECOVERY_MS) return "a handler blocks the event loop; --processes isolates handlers";
    if (command && overdueMs > OVERTIME_MS) return "the workers have not stopped in time";
  }
}

/** Returns the tasks to their queues without using an attempt. */
async function releaseLeases(cause: string): Promise<void> {
  const { clientOf, loggerOf } = await import("./command.js");
  const { Client } = await import("../client.js");
  // A thread's console writes through the main thread.
  const logger = loggerOf(command ?? { logLevel: 0 }, (line) => void writeSync(2, `${line}\n`));
  logger.warn(`ending the process, because ${cause}`);
  if (!route) return;
  const { urls, ...options } = route;
  const { transport } = (command ? clientOf(command, logger) : new Client(urls, { ...options, token, logger })).backend;
  const limits = { timeoutMs: STEP_MS };
  // End the workers' pending pull requests first, or they would lease the released tasks again. A pull from a topic
  // pattern does not support the option `leave`, so it gets `interrupt`.
  await Promise.allSettled(
    sources.map(({ topic, subscription, worker }) => {
      const ending = topic.includes("*") ? { interrupt: true } : { leave: true };
      const body = JSON.stringify({ subscription, worker, ...ending });
      return transport.once(topicPath(topic, "pull"), body, { ...limits, headers: identity });
    }),
  );
  const releases = [...receipts].map((receipt) => ({ receipt, lease_ms: 0 }));
  const requests = [];
  while (releases.length)
    requests.push(transport.call("/v1/settle", { extend: releases.splice(0, BATCH_MAX) }, limits));
  await Promise.all(requests);
}

/** `process.exit` would end only this thread. The inspector can interrupt JavaScript, but not a native call. */
async function exitOnMainThread(): Promise<void> {
  const { Session } = await import("node:inspector");
  const session = new Session();
  session.connectToMainThread();
  // Do not exit while file operations are pending: `process.exit` stops this thread, and then waits for them without a
  // limit.
  session.post("Runtime.evaluate", { expression: `(${String(fileRequests)})().length || process.exit(0)` });
  session.disconnect();
  await pause(STEP_MS);
}

/** Counts ticks, so that a pause of the whole process does not use up the time. */
async function pause(ms: number): Promise<void> {
  for (let waitedMs = 0; waitedMs < ms; waitedMs += TICK_MS) await sleep(TICK_MS);
}

parentPort?.on("message", receive);
// If `releaseLeases` fails, the leases expire. It needs a time limit, because its imports hang if file operations
// occupy all of Node's threads.
const releasing = releaseLeases(await watch()).catch(() => undefined);
await Promise.race([releasing, pause(3 * STEP_MS)]);
await exitOnMainThread().catch(() => undefined);
killProcess();
