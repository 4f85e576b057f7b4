// The rules of middleware, traces and logs that only TypeScript has. The others are scenarios in `interop/workers`.

import assert from "node:assert/strict";
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import { format } from "node:util";
import { aroundSubmit, currentTask, worker } from "danube-tasks";
import { connect, launch, sharedBroker } from "./support.js";

const broker = await sharedBroker();

test("a middleware calls `next` once, keeps the order of calls, and can be removed", async (t) => {
  const client = connect(t, broker);
  assert.throws(() => aroundSubmit(function* () {}), /without `yield`/);
  for (const [misuse, message] of [
    [() => undefined, /without calling `next`/],
    [(_, next) => next().then(next), /more than once/],
  ]) {
    const middleware = aroundSubmit(misuse);
    await assert.rejects(client.submit("misused"), message).finally(middleware.remove);
  }
  t.after(aroundSubmit((_, next) => void next()).remove);
  const ids = await Promise.all([0, 1, 2].map(() => client.submit("ordered")));
  assert.deepEqual(ids, ["/default/ordered@0", "/default/ordered@1", "/default/ordered@2"]);
});

test("the logger gets a task's fields, and background work leaves the task when its handler ends", async (t) => {
  const logged = [];
  const error = (_, fields) => logged.push([fields, currentTask()?.id]);
  const client = connect(t, broker, { logger: { info() {}, warn() {}, error } });
  let release, background;
  const failing = worker("logged", { retries: 0 }, () => {
    background = new Promise((resolve) => (release = resolve)).then(currentTask);
    throw new Error("no");
  });
  await client.working(failing);
  const taskId = await client.submit("logged");
  await assert.rejects(client.result(taskId, { timeout: 60 }), { name: "TaskFailed" });
  assert.deepEqual(logged, [[{ taskId, taskAttempt: 1 }, taskId]]);
  release();
  assert.equal(await background, undefined);
});

test("a logger that formats its arguments does not garble a message", async (t) => {
  const logged = [];
  const client = connect(t, broker, {
    logger: { info() {}, warn() {}, error: (...all) => logged.push(format(...all)) },
  });
  await client.working(worker("formatted", { retries: 0 }, () => Promise.reject(new Error("no /%d0%b0"))));
  await assert.rejects(client.result(await client.submit("formatted"), { timeout: 60 }), { name: "TaskFailed" });
  assert.match(logged[0], /no \/%d0%b0/);
});

test("a CommonJS program is traced by an SDK that the package cannot resolve", async (t) => {
  writeFileSync(
    "traced.cjs",
    `const { Client, worker } = require("danube-tasks");
    const elsewhere = require("node:module").createRequire(process.env.PACKAGE_SOURCE + "/package.json");
    const { NodeTracerProvider } = elsewhere("@opentelemetry/sdk-trace-node");
    const { context, propagation, trace } = elsewhere("@opentelemetry/api");
    new NodeTracerProvider().register();
    const seen = () => [trace.getActiveSpan().spanContext().traceId, propagation.getActiveBaggage().getEntry("a").value];
    const baggage = propagation.setBaggage(context.active(), propagation.createBaggage({ a: { value: "b" } }));
    const client = new Client("${broker.url}", { timeout: 60 });
    client.working(worker("traced", seen)).then(() =>
      trace.getTracer("test").startActiveSpan("root", {}, baggage, async () => {
        console.log(String(await client.result(await client.submit("traced"))) === String(seen()));
        await client.close();
      }),
    );`,
  );
  assert.deepEqual(await launch(t, ["traced.cjs"]).ended, { code: 0, output: "true\n" });
});

test("Sentry's own tracer and propagator carry the trace", async (t) => {
  writeFileSync(
    "sentry.cjs",
    `const { Client, worker } = require("danube-tasks");
    const Sentry = require("node:module").createRequire(process.env.PACKAGE_SOURCE + "/package.json")("@sentry/node");
    const transport = () => ({ send: async () => ({}), flush: async () => true });
    const tracing = { enableOpenTelemetrySetup: true, tracesSampleRate: 1, defaultIntegrations: false };
    Sentry.init({ dsn: "http://key@127.0.0.1:9/1", transport, ...tracing });
    const seen = () => Sentry.getActiveSpan().spanContext().traceId;
    const client = new Client("${broker.url}", { timeout: 60 });
    const submit = async () => console.log((await client.result(await client.submit("sentry"))) === seen());
    client
      .working(worker("sentry", seen))
      .then(() => Sentry.startNewTrace(() => Sentry.startSpan({ name: "root" }, submit)))
      .finally(() => client.close());`,
  );
  assert.deepEqual(await launch(t, ["sentry.cjs"]).ended, { code: 0, output: "true\n" });
});

test("a Sentry SDK that cannot fork its scope keeps that unchanged, and gets the failure", async (t) => {
  writeFileSync(
    "unscoped.mjs",
    `import { Client, reportToSentry, worker } from "danube-tasks";
    const frozen = Object.freeze({});
    const enter = (work) => work(frozen);
    reportToSentry({ withScope: enter, withIsolationScope: enter, captureException: (e) => console.log(e.message) });
    const client = new Client("${broker.url}", { timeout: 60, logger: { info() {}, warn() {}, error() {} } });
    await client.working(worker("unscoped", { retries: 0 }, () => Promise.reject(new Error("final"))));
    await client.result(await client.submit("unscoped"), { timeout: 60 }).catch(() => undefined);
    await client.close();`,
  );
  assert.deepEqual(await launch(t, ["unscoped.mjs"]).ended, { code: 0, output: "final\n" });
});

test("the package imports no other package, which a bundler might not find", () => {
  const dist = "node_modules/danube-tasks/dist";
  const source = readdirSync(dist, { recursive: true })
    .filter((name) => /\.(js|ts)$/.test(name))
    .map((name) => readFileSync(`${dist}/${name}`, "utf8"))
    .join("\n");
  assert.equal(source.match(/(^(import|export) .* from |\b(import|require)\()"(?!\.\.?\/|node:).*/gm), null);
});
