// Ends a test file's process and its descendants after a hang that `--test-timeout` does not catch: a blocked event
// loop, or code outside of tests and hooks. `run.js` loads it into each such process, where it starts itself as a thread.

import { readdirSync, readFileSync, writeSync } from "node:fs";
import { Session } from "node:inspector";
import { basename } from "node:path";
import { isMainThread, parentPort, Worker, workerData } from "node:worker_threads";

/** Lets `--test-timeout` come first, after which the file's other tests still run. */
const MARGIN_MS = 5_000;
const STACK_MS_MAX = 5_000;

if (isMainThread) await reportTests();
else watch(workerData);

async function reportTests() {
  // The package passes these options on to the processes that it starts.
  process.execArgv = process.execArgv.filter((option) => !option.includes(import.meta.url));
  const limitMs = Number(new URL(import.meta.url).searchParams.get("limitMs"));
  const file = basename(process.argv[1]);
  const thread = new Worker(import.meta.filename, { workerData: { file, limitMs }, execArgv: [] });
  thread.unref();
  const { afterEach, beforeEach } = await import("node:test");
  beforeEach((t) => thread.postMessage({ name: t.fullName, isRunning: true }));
  afterEach((t) => thread.postMessage({ name: t.fullName, isRunning: false }));
}

function watch({ file, limitMs }) {
  const running = new Set();
  const timer = setTimeout(() => {
    const culprit = [...running].map((name) => `"${name}"`).join(" or ") || "code outside of tests";
    const limit = `${limitMs / 1000} s (DANUBE_TEST_LIMIT_S)`;
    writeSync(2, `TimeoutError: ${culprit} in ${file} has not ended within ${limit}\n`);
    printStackAndKill();
  }, limitMs + MARGIN_MS);
  parentPort.on("message", ({ name, isRunning }) => {
    if (isRunning) running.add(name);
    else running.delete(name);
    timer.refresh();
  });
}

/** The main thread has no stack to print while it is idle or in native code. */
function printStackAndKill() {
  setTimeout(killAll, STACK_MS_MAX);
  const session = new Session();
  const scripts = new Map();
  session.connectToMainThread();
  session.on("Debugger.scriptParsed", ({ params }) => scripts.set(params.scriptId, params.url));
  session.on("Debugger.paused", ({ params }) => {
    for (const { functionName, location } of params.callFrames)
      writeSync(2, `    at ${functionName} (${scripts.get(location.scriptId)}:${location.lineNumber + 1})\n`);
    killAll();
  });
  session.post("Debugger.enable");
  session.post("Debugger.pause");
}

function killAll() {
  for (const pid of processTree().reverse()) attempt(() => process.kill(pid, "SIGKILL"));
}

/** Returns the id of this process, followed by those of its descendants on a system with `/proc`. */
function processTree() {
  const parentOf = (pid) => Number(/.*\) \S+ (\d+)/s.exec(readFileSync(`/proc/${pid}/stat`, "utf8"))[1]);
  const pids = (attempt(() => readdirSync("/proc")) ?? []).map(Number).filter(Number.isInteger);
  const parents = new Map(pids.map((pid) => [pid, attempt(() => parentOf(pid))]));
  const tree = [process.pid];
  for (const member of tree) tree.push(...pids.filter((pid) => parents.get(pid) === member));
  return tree;
}

/** Ignores an error, because any process can end at any time. */
function attempt(action) {
  try {
    return action();
  } catch {
    return undefined;
  }
}
