// `--reload`: runs the command in another process, and restarts that when a source file changes.

import { readdirSync, statSync } from "node:fs";
import type { ChildProcess } from "node:child_process";
import { dirname, join, resolve } from "node:path";
import { SIGNALS } from "../run.js";
import { sleep } from "../transport/async.js";
import { millis } from "../values/duration.js";
import { type Command, loggerOf } from "./command.js";
import { endsWithin } from "./deadline.js";
import { currentLaunch, findLauncher, HAS_GROUPS, hasEnded, KILLED_MS, killGroup, spawnModule } from "./launch.js";
import { parseTarget } from "./load.js";

const SOURCE = /\.([cm]?[jt]s|[jt]sx)$/;
const IGNORED = /^(\.|node_modules$)/;
/** Polling also works on mounted volumes, and needs none of the system's limited file watches. */
const POLL_MS = 300;
/** The pause between scans is at least this many times as long as a scan, which limits the cost in a large tree. */
const IDLE_FACTOR = 20;
const ENTRIES_MAX = 50_000;
/** How long after its grace period a worker is killed. It has no watchdog while it imports the modules. */
const OVERRUN_MS = 15_000;

/** The size and modification time of each source file. */
type Snapshot = Map<string, string>;

/** Resolves when a signal has stopped the worker. */
export async function runAndReload(command: Command): Promise<void> {
  const logger = loggerOf(command);
  const launcher = findLauncher();
  const launch = currentLaunch();
  launch.env.DANUBE_TASKS_RELOADED = "1";
  const roots = [...command.targets.map((target) => dirname(resolve(parseTarget(target).file))), launch.cwd];
  // Close this process's debugger, because the worker process needs its port.
  if (process.features.inspector) process.getBuiltinModule("node:inspector").close();

  const stopping = new AbortController();
  const isStopping = () => stopping.signal.aborted;
  let worker: ChildProcess | undefined;
  const stop = (signal: NodeJS.Signals) => {
    stopping.abort();
    // On Windows, the console signals the worker too.
    if (HAS_GROUPS) worker?.kill(signal);
  };
  for (const signal of SIGNALS) process.on(signal, stop);
  setInterval(() => {
    if (launcher && !isStopping() && hasEnded(launcher)) stop("SIGTERM");
  }, POLL_MS).unref();

  while (!isStopping()) {
    const before = snapshot(roots);
    const started = (worker = spawnModule("../cli.js", launch, "inherit"));
    const ended = new Promise((resolve) => started.on("close", resolve));
    started.on("error", ({ message }) => logger.error(`cannot start the worker: ${message}`));
    started.on("exit", () => {
      if (!started.killed && !isStopping()) logger.error("the worker has ended; it restarts when a file changes");
    });
    const changed = await nextChange(roots, before, stopping.signal);
    if (changed) {
      logger.info(`restarting, because ${changed} has changed`);
      started.kill("SIGTERM");
    }
    if (await endsWithin(ended, millis(command.grace) + OVERRUN_MS)) continue;
    logger.warn("killing the worker, which has not exited in time; to allow more time, raise --grace");
    if (started.pid !== undefined) killGroup(started.pid);
    await endsWithin(ended, KILLED_MS);
    if (isStopping()) process.exitCode = 1;
  }
}

/** Returns a file that was changed, added or removed, or nothing once `signal` is aborted. */
async function nextChange(roots: string[], before: Snapshot, signal: AbortSignal): Promise<string | undefined> {
  for (let pauseMs = POLL_MS; ;) {
    await sleep(pauseMs, signal);
    if (signal.aborted) return undefined;
    const startedAt = performance.now();
    const now = snapshot(roots);
    const changed = [...now.keys(), ...before.keys()].find((file) => now.get(file) !== before.get(file));
    if (changed) return changed;
    pauseMs = Math.max(POLL_MS, IDLE_FACTOR * (performance.now() - startedAt));
  }
}

/** Searches breadth first, so that the limit leaves out the deepest files. */
function snapshot(roots: string[]): Snapshot {
  const files: Snapshot = new Map();
  const directories = new Set(roots);
  let entriesSeen = 0;
  for (const directory of directories) {
    for (const entry of unlessGone(() => readdirSync(directory, { withFileTypes: true })) ?? []) {
      if (++entriesSeen > ENTRIES_MAX) return files;
      if (IGNORED.test(entry.name)) continue;
      const path = join(directory, entry.name);
      if (entry.isDirectory()) directories.add(path);
      const stats = SOURCE.test(entry.name) && !entry.isDirectory() && unlessGone(() => statSync(path));
      if (stats) files.set(path, `${stats.size} ${stats.mtimeMs}`);
    }
  }
  return files;
}

function unlessGone<T>(read: () => T): T | undefined {
  try {
    return read();
  } catch {
    return undefined;
  }
}
