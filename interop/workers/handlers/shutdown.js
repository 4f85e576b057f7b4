import { readFileSync, readlinkSync, writeSync } from "node:fs";
import { readFile } from "node:fs/promises";
import { setTimeout as sleep } from "node:timers/promises";
import { Worker } from "node:worker_threads";
import { worker } from "danube-tasks";
import { DIRECTORY, gate, QUEUE, record } from "./observed.js";

const FOREVER_MS = 600_000;

// In a new PID namespace, /proc still has the ids of the outer one.
record("imported", undefined, { outer_pid: process.pid === 1 ? Number(readlinkSync("/proc/self")) : process.pid });
if (process.env.HANGS_AT_IMPORT) await sleep(FOREVER_MS);

const HABITS = {
  "cleans up slowly": ({ signal }) => sleep(FOREVER_MS, null, { signal }).finally(() => sleep(FOREVER_MS)),
  "ignores the interruption": () => sleep(FOREVER_MS),
  "leaves a thread": () => {
    new Worker(`setTimeout(() => {}, ${FOREVER_MS})`, { eval: true });
    return sleep(FOREVER_MS);
  },
  "blocks the event loop": () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, FOREVER_MS),
  "blocks in native code": () => {
    writeSync(1, "blocking\n");
    readFileSync(`${DIRECTORY}/pipe`);
  },
  "opens a pipe": () => readFile(`${DIRECTORY}/pipe`),
  "finishes when told": () => gate("finish"),
};

export const stubborn = worker(QUEUE, { retries: 0, concurrency: 4 }, async (ctx) => {
  // Meanwhile the worker's next pull reaches the broker, where it could take a returned task again.
  await ctx.progress("starting");
  record("started", ctx);
  return HABITS[ctx.data](ctx);
});
