// Ends the process where `process.exit` cannot.

import { createHook } from "node:async_hooks";
import { writeFileSync, writeSync } from "node:fs";
import { setFlagsFromString } from "node:v8";
import { runInThisContext } from "node:vm";
import { sleep } from "../transport/async.js";

/** Pending file operations get `TICKS` sleeps of this length to finish. A pause of the process uses up only one. */
const TICK_MS = 50;
const TICKS = 60;

/** Exits, or kills the process if a file operation hangs. `process.exit` would wait for that without a limit. */
export async function exitProcess(): Promise<void> {
  let pending = fileRequests();
  for (let tick = 0; pending.length && tick < TICKS; tick++) {
    await sleep(TICK_MS);
    const active = new Set(fileRequests());
    pending = pending.filter((request) => active.has(request));
  }
  if (pending.length) {
    writeSync(2, "danube-tasks: killing the process, because a file operation does not end\n");
    killProcess();
  }
  process.exit();
}

/** Ends the process at once, from any thread. */
export function killProcess(): void {
  process.kill(process.pid, "SIGKILL");
  if (process.pid !== 1) return;
  // Linux discards a SIGKILL that a container's first process sends itself, but not a signal from a CPU trap.
  try {
    writeFileSync("/proc/self/coredump_filter", "0");
  } catch {
    // Crash even if `coredump_filter` cannot be cleared. A core dump then contains the whole memory.
  }
  // `process.abort` is not available in a thread. This function of V8 executes a breakpoint instruction.
  setFlagsFromString("--allow-natives-syntax");
  runInThisContext("%SystemBreak()");
}

/** The global object, with the pending jobs by their async ids. */
type WithJobs = Record<symbol, Map<number, object> | undefined>;

/**
 * Starts to follow the jobs of `readFile`, `writeFile` and `cp`, which Node.js does not list among its requests. Under
 * its permission model, a job that is denied would seem to be pending for ever.
 */
export function followFileJobs(): void {
  const key = Symbol.for("danube-tasks.fileJobs");
  if (key in globalThis || "permission" in process) return;
  const jobs = new Map<number, object>();
  Object.defineProperty(globalThis, key, { value: jobs });
  createHook({
    trackPromises: false,
    init(id, type, _, resource) {
      if (type === "FSREQCALLBACK" && resource.constructor.name.endsWith("Job")) jobs.set(id, resource);
    },
    before: (id) => void jobs.delete(id),
  }).enable();
}

/**
 * Returns the pending file operations. The documented `getActiveResourcesInfo` cannot tell one request that hangs from
 * a series of short ones. The watchdog evaluates this function's source, so it may use only globals.
 */
export function fileRequests(): object[] {
  const requests = (process as { _getActiveRequests?: () => object[] })._getActiveRequests?.() ?? [];
  const jobs = (globalThis as WithJobs)[Symbol.for("danube-tasks.fileJobs")]?.values() ?? [];
  return [...requests.filter((request) => request.constructor.name.startsWith("FSReq")), ...jobs];
}
