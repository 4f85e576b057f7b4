// Every option and flag for a duration or a size takes the examples of the reference.

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { Client, Retry, run, worker, workflow } from "danube-tasks";
import { TestContext } from "danube-tasks/testing";
import { HELP, parseCommand } from "./node_modules/danube-tasks/dist/processes/command.js";
import { connect, sharedBroker } from "./support.js";

const broker = await sharedBroker();
const read = (path) => readFileSync(join(process.env.PACKAGE_SOURCE, path), "utf8");

const SECONDS = {
  "500ms": 0.5,
  "30s": 30,
  "5 min": 300,
  "1h30m": 5400,
  "1.5h": 5400,
  "7D": 604_800,
  "2 weeks": 1_209_600,
  PT30S: 30,
  "1 hour and 30 minutes": 5400,
};
const BYTES = {
  1048576: 2 ** 20,
  "1gb": 1e9,
  // Unlike the broker's sizes, a memory limit reads a bare letter as Docker does.
  "1G": 2 ** 30,
  "1.5GB": 1.5e9,
  "512Mi": 2 ** 29,
  "256 MiB": 2 ** 28,
  "1PB": 1e15,
  " 2 gigabytes ": 2e9,
};

/** Returns the virtual time that a handler takes. */
async function elapsed(handler, ctx = new TestContext()) {
  await ctx.run(handler);
  return ctx.elapsed;
}

/** Returns, in seconds, the milliseconds that a call sends as `field`. That request is refused. */
async function sent(t, field, call) {
  let value;
  const intercept = async (url, init) => {
    const found = new RegExp(`${field}":"?(\\d+)`).exec(init.body ?? "");
    if (!found) return fetch(url, init);
    value ??= Number(found[1]);
    return Response.json({ error: { kind: "invalid", message: "intercepted" } }, { status: 400 });
  };
  const client = connect(t, broker, { fetch: intercept });
  await call(client).catch((error) => assert.match(error.message, /intercepted/));
  await client.close();
  return value / 1000;
}

/** Waits for a call whose duration has no effect to observe. On a slow machine, it may time out. */
async function accepted(call) {
  await call.catch((error) => assert.match(error.name, /TimeoutError|NoResponder|Parked/, error));
}

/** Has a use for each declaration of a `Duration`. A use returns the seconds that it has understood, if they show. */
function durationUses(t, client, finished) {
  const submit = (options) => accepted(client.submit("later", 1, options));
  const work = (options) => (client) => client.working(worker("idle", options, String));
  const step = (options) => accepted(elapsed((ctx) => ctx.step("step", () => 1, options)));
  const subscribed = async (client) => {
    await client.publish("log");
    return client.subscribe("log", "readers", { start: "earliest" });
  };
  return {
    "client.ts timeout": async (timeout) => {
      await accepted(client.result(finished, { timeout }));
      return new Client(broker.url, { timeout }).backend.transport.timeoutMs / 1000;
    },
    "client.ts every": (every) => sent(t, "every", (client) => client.schedule("idle", "tick", 1, { every })),
    "client.ts grace": async (grace) => {
      await client.serve(worker("idle", String), { grace, signal: AbortSignal.abort() });
      const working = await client.working(worker("idle", String), { grace });
      await working.close();
      return working.graceMs / 1000;
    },
    "context.ts timeout": (timeout) => accepted(new TestContext().park("why", { timeout })),
    "context.ts duration": (duration) => elapsed((ctx) => ctx.sleep("nap", duration)),
    "messaging/requests.ts timeout": (timeout) => accepted(client.request("later", 1, { timeout })),
    "messaging/task-output.ts ttl": (ttl) => sent(t, "ttl_ms", (client) => client.outputUrl(finished, { ttl })),
    "retry.ts delay": (delay) => new Retry({ delay }).delay ?? NaN,
    "run.ts grace": async (grace) => {
      const client = connect(t, broker);
      await Promise.all([run(worker("idle", String), { client, grace }), client.close()]);
    },
    "steps/asking.ts timeout": (timeout) =>
      elapsed(workflow("idle", (ctx) => ctx.ask("never", "Go on?", { timeout, default: false }))),
    "steps/function.ts backoff": (backoff) => step({ backoff }),
    "steps/function.ts timeout": (timeout) => step({ timeout }),
    "steps/tries.ts backoff": (backoff) => accepted(elapsed(workflow("idle", { backoff }, () => 1))),
    "steps/tries.ts timeout": (timeout) => accepted(elapsed(workflow("idle", { timeout }, () => 1))),
    "steps/waits.ts timeout": (timeout) => elapsed((ctx) => ctx.wait("never", { timeout, default: null })),
    "subscription.ts delay": (delay) =>
      sent(t, "delay_ms", async (client) => (await (await subscribed(client)).receive()).nack("", { delay })),
    "subscription.ts timeout": async (timeout) => {
      const messages = await subscribed(client);
      await accepted(messages.receive({ timeout }));
      await messages.close();
    },
    "test-context.ts after": (after) => {
      const ctx = new TestContext();
      ctx.sendSignal("go", 1, { after });
      return elapsed((ctx) => ctx.wait("go"), ctx);
    },
    "values/options.ts delay": (delay) => submit({ delay }),
    "values/options.ts expires": (expires) => submit({ expires }),
    "values/options.ts dedupWindow": (dedupWindow) =>
      sent(t, "dedup-window-ms", (client) => client.submit("later", 1, { dedupWindow })),
    "worker.ts backoff": (backoff) => sent(t, "backoff_ms", work({ backoff })),
    "worker.ts lease": (lease) => sent(t, "lease_ms", work({ lease })),
    "worker.ts timeout": async (timeout) => (await work({ timeout })(client)).close(),
    "--grace": (text) => void parseCommand(["worker", "file", "--grace", text]),
    "--timeout": (text) => parseCommand(["check", "file", "--timeout", text]).check.timeoutMs / 1000,
  };
}

const SIZE_USES = {
  "--max-memory-per-child": (text) =>
    parseCommand(["worker", "file", "--processes", "1", "--max-memory-per-child", text]).pool.bytesPerChild,
};

/** Returns the options, parameters and flags that the source declares as durations or sizes. */
function declared() {
  const internal = /^(values\/duration|workers\/)|^steps\/.* duration$/;
  const files = readdirSync(join(process.env.PACKAGE_SOURCE, "src"), { recursive: true });
  const namesIn = (file) => read(`src/${file}`).match(/\w+(?=\??: Duration\b)/g) ?? [];
  const options = files
    .filter((file) => file.endsWith(".ts"))
    .flatMap((file) => namesIn(file).map((name) => `${file} ${name}`));
  return [...options.filter((option) => !internal.test(option)), ...HELP.match(/--[\w-]+(?= (DURATION|SIZE))/g)];
}

function examplesOf(kind) {
  const [, cell] = new RegExp(`^\\| ${kind} \\| (.*?) \\|`, "m").exec(read("../docs/reference/input.md"));
  return cell.replaceAll("`", "").split(", ");
}

test("every duration and size takes the forms of the reference", async (t) => {
  const client = connect(t, broker);
  await client.working(worker("finished", () => 1));
  const durations = durationUses(t, client, await client.submit("finished"));
  assert.deepEqual(new Set(Object.keys({ ...durations, ...SIZE_USES })), new Set(declared()));
  for (const [kind, values, uses] of [
    ["Duration", SECONDS, durations],
    ["Size", BYTES, SIZE_USES],
  ]) {
    for (const example of examplesOf(kind)) assert.ok(example in values, example);
    for (const [name, use] of Object.entries(uses)) {
      await t.test(name, async () => {
        for (const [text, value] of Object.entries(values)) assert.equal((await use(text)) ?? value, value, text);
      });
    }
  }
});
