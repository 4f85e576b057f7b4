// A broker for each file, a client for each test, and workers and processes that a test controls.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { after } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Client, worker } from "danube-tasks";
import { localBroker as startBroker } from "danube-tasks/testing";

export const CLI = "node_modules/.bin/danube-tasks";
export const range = (length) => Array.from({ length }, (_, index) => index);
/** In a run over TLS, the folder with the certificates that all brokers share. */
export const TLS_DIR = process.env.TEST_TLS_DIR;

// Node.js limits the time of each test, but would wait for ever for a process that outlives its tests.
after(() => {
  setTimeout(() => {
    console.error("the tests have ended, but these are still open:", process.getActiveResourcesInfo());
    process.exit(1);
  }, 60_000).unref();
});

/** Starts a broker, which is secured in a run over TLS. */
export async function localBroker(...args) {
  if (!TLS_DIR) return startBroker(...args);
  const broker = await startBroker("--config-file", `${TLS_DIR}/broker.yaml`, ...args);
  const ctl = broker.ctl.bind(broker);
  broker.ctl = (...words) => ctl(...words, "--ca", process.env.DANUBE_CA, "--token", process.env.DANUBE_TOKEN);
  return broker;
}

export async function sharedBroker() {
  const broker = await localBroker();
  after(() => broker.close());
  return broker;
}

/** Returns a client that records its log lines in `logged`. */
export function connect(t, { url }, options = {}) {
  const logged = [];
  const log = (line) => logged.push(line);
  const logger = { info: log, warn: log, error: log };
  const access = TLS_DIR && !options.fetch && { ca: process.env.DANUBE_CA, token: process.env.DANUBE_TOKEN };
  const client = new Client(url, { timeout: 60, logger, ...access, ...options });
  t.after(() => client.close());
  return Object.assign(client, { logged });
}

/** Polls until `check` returns something. The limit is reached only if a test hangs. */
export async function until(check, describe = () => check) {
  for (const end = Date.now() + 60_000; Date.now() < end; await sleep(20)) {
    const found = await check();
    if (found) return found;
  }
  assert.fail(`timed out: ${describe()}`);
}

export const untilState = (client, task, state) => until(async () => (await client.get(task)).state === state);

/** Starts a worker whose tasks run until the test calls `ctx.finish`, or they are aborted. */
export async function puppet(client, topic, options = {}, grace = 0) {
  const started = [];
  const handler = (ctx) =>
    new Promise((finish) => {
      ctx.signal.addEventListener("abort", () => finish("aborted"));
      started.push(Object.assign(ctx, { finish }));
    });
  const working = await client.working(worker(topic, { lease: "2 min", ...options }, handler), { grace });
  return { working, started, next: () => until(() => started.shift()) };
}

export function launch(t, args, { program = process.execPath, env } = {}) {
  const child = spawn(program, args, {
    env: { ...process.env, NO_COLOR: "1", ...env },
    stdio: ["ignore", "pipe", "pipe"],
  });
  t.after(() => child.kill("SIGKILL"));
  let output = "";
  for (const stream of [child.stdout, child.stderr]) stream.on("data", (text) => (output += text));
  return {
    child,
    ended: once(child, "close").then(([code]) => ({ code, output })),
    prints: (text) =>
      until(
        () => output.includes(text),
        () => output,
      ),
  };
}
