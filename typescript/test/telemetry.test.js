// Sentry's and OpenTelemetry's SDKs. SENTRY_SOURCE and OPENTELEMETRY_SOURCE name projects with other versions of them.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { test } from "node:test";
import { CLI, connect, launch, sharedBroker } from "./support.js";

const broker = await sharedBroker();

const PRELUDE = `
  import assert from "node:assert/strict";
  import { createRequire } from "node:module";
  import { Client, reportToSentry, worker, workflow } from "danube-tasks";
  const requireFrom = (project = process.env.PACKAGE_SOURCE) => createRequire(project + "/package.json");
  const logged = [];
  const logger = { info() {}, warn() {}, error: (line) => logged.push(line) };
  const client = new Client("${broker.url}", { timeout: 60, logger });
  const outcomeOf = (task) => client.result(task, { timeout: 60 }).catch((error) => error.message);`;

/** Returns the output of a program whose assertions have held. */
async function runProgram(t, name, source) {
  writeFileSync(`${name}.mjs`, `${PRELUDE}\nconst queue = "${name}";\n${source}\nawait client.close();`);
  const { code, output } = await launch(t, [`${name}.mjs`]).ended;
  assert.equal(code, 0, output);
  return output;
}

for (const [name, options] of Object.entries({
  errors: {},
  spans: { enableOpenTelemetrySetup: true, tracesSampleRate: 1 },
})) {
  test(`with Sentry alone for ${name}, each task has its own trace or continues the submitter's`, (t) =>
    runProgram(
      t,
      `sentry-${name}`,
      `const Sentry = requireFrom(process.env.SENTRY_SOURCE)("@sentry/node");
      const events = [];
      Sentry.init({
        dsn: "http://key@${new URL(broker.url).host}/1",
        transport: () => ({ send: async () => ({}), flush: async () => true }),
        beforeSend: (event) => (events.push(event), null),
        defaultIntegrations: false,
        ...${JSON.stringify(options)},
      });
      const untraced = { attributes: { "sentry-trace": "invalid" } };
      reportToSentry(Sentry);
      const submitter = "a".repeat(32);
      const headers = { sentryTrace: submitter + "-" + "b".repeat(16) + "-1" };
      const tasks = [
        await client.submit(queue, null, untraced),
        await client.submit(queue, null, untraced),
        await client.submit(queue),
        await client.submit(queue),
        await Sentry.continueTrace(headers, () => client.submit(queue, "parent")),
      ];
      await client.working(worker(queue, { retries: 0, concurrency: 4 }, async (ctx) => {
        if (ctx.data === "parent") tasks.push(await ctx.submit(queue));
        Sentry.captureMessage("in the handler");
        throw new Error("final");
      }));
      for (const task of tasks) await outcomeOf(task);
      await Sentry.flush(60_000);
      const traces = tasks.map((task) => {
        const own = events.filter(({ tags }) => tags["task.id"] === task).map(({ contexts }) => contexts.trace.trace_id);
        assert.deepEqual(own, [own[0], own[0]]);
        return own[0];
      });
      assert.deepEqual(traces.slice(4), [submitter, submitter]);
      assert.equal(new Set(traces).size, 5, String(traces));`,
    ));
}

test("Sentry's attributes make no message too large", async (t) => {
  await broker.ctl("topics", "create", "/default/small", "--intent", "task_queue");
  await broker.ctl("topics", "configure", "/default/small", "--limit", "max_message_size=600");
  await runProgram(
    t,
    "limited",
    // Versions before 11 propagate through OpenTelemetry instead.
    `const Sentry = requireFrom()("@sentry/node");
    const outbox = await import("danube-tasks/outbox");
    Sentry.init({
      dsn: "http://key@${new URL(broker.url).host}/1",
      transport: () => ({ send: async () => ({}), flush: async () => true }),
      defaultIntegrations: false,
    });
    reportToSentry({ ...Sentry, getTraceData: () => ({ "sentry-trace": "a", baggage: "b".repeat(600) }) });
    const direct = fetch;
    globalThis.fetch = async (url, init) =>
      init.body?.length > 100_600 ? new Response("", { status: 413 }) : direct(url, init);
    await client.working(worker(queue, { retries: 0 }, async (ctx) => {
      await ctx.submit("proxied", "x".repeat(100_000));
      await ctx.submit("small");
      await ctx.spawn("child", "small");
      await ctx.submitWithAck("small");
      const query = async (_text, values) => (assert.doesNotMatch(String(values), /baggage/), { rows: [] });
      await outbox.submit({ query }, "small");
      return "done";
    }));
    assert.equal(await outcomeOf(await client.submit(queue)), "done");
    await client.working(workflow("traced", async (ctx) =>
      ctx.data ? ctx.attributes["sentry-trace"] : ctx.join(await ctx.spawn("child", "traced", true))));
    assert.equal(await outcomeOf(await client.submit("traced")), "a");`,
  );
});

test("OpenTelemetry carries the trace, and no error of an SDK changes the outcome of a task", async (t) => {
  const output = await runProgram(
    t,
    "faulty",
    `const require = requireFrom(process.env.OPENTELEMETRY_SOURCE);
    const { context, trace } = require("@opentelemetry/api");
    new (require("@opentelemetry/sdk-trace-node").NodeTracerProvider)().register();
    const api = globalThis[Symbol.for("opentelemetry.js.api.1")];
    const root = trace.getTracer("test").startSpan("root");
    await client.working(worker("healthy", () => trace.getSpan(context.active()).spanContext().traceId));
    const traced = await context.with(trace.setSpan(context.active(), root), () => client.submit("healthy"));
    assert.equal(await outcomeOf(traced), root.spanContext().traceId);

    const scope = { setTags() {}, setFingerprint() {}, clearBreadcrumbs() {}, addEventProcessor() {} };
    const enter = (...args) => args.at(-1)(Object.create(scope));
    const sentry = { withScope: enter, withIsolationScope: enter, captureException() {} };
    reportToSentry(sentry);
    let calls = 0;
    await client.working(worker(queue, { retries: 0 }, async (ctx) => {
      calls++;
      await ctx.submit("unread");
      if (ctx.data === "fail") throw new Error("its own error");
      return "done";
    }));
    for (const [owner, methods] of [
      [api.trace, ["getTracer"]],
      [api.context, ["active", "with"]],
      [api.propagation, ["fields", "inject", "extract"]],
      [Object.getPrototypeOf(root), ["setAttribute", "addEvent", "end"]],
      [sentry, Object.keys(sentry)],
      [scope, ["setTags", "addEventProcessor"]],
    ]) {
      for (const method of methods) {
        const original = owner[method];
        owner[method] = function (...args) {
          original.apply(this, args);
          throw new Error("broken " + method);
        };
        calls = logged.length = 0;
        const tasks = await Promise.all([client.submit(queue), client.submit(queue, "fail")]);
        assert.equal(await outcomeOf(tasks[0]), "done");
        assert.match(await outcomeOf(tasks[1]), /its own error/);
        assert.deepEqual([method, calls, logged.length], [method, 2, 1]);
        owner[method] = original;
      }
    }`,
  );
  assert.deepEqual(output.match(/\w+ has failed/g), ["OpenTelemetry has failed", "Sentry has failed"]);
});

test("a child that is replaced flushes its metrics and logs, and runs its exit hooks", async (t) => {
  writeFileSync(
    "measured.mjs",
    `import { createRequire } from "node:module";
    import { worker } from "danube-tasks";
    const { metrics } = createRequire(process.env.PACKAGE_SOURCE + "/package.json")("@opentelemetry/api");
    const provider = (name) => ({ forceFlush: async () => console.log(name, "flushed") });
    metrics.setGlobalMeterProvider(provider("metrics"));
    globalThis[Symbol.for("io.opentelemetry.js.api.logs")] = () => provider("logs");
    process.on("beforeExit", () => Promise.reject(new Error("a broken hook")));
    process.on("beforeExit", () => void setTimeout(console.log, 100, "a hook without a promise"));
    process.on("exit", () => console.log("the last hook"));
    setInterval(() => {}, 600_000);
    export default worker("measured", () => {});`,
  );
  const flags = ["--processes", "1", "--max-tasks-per-child", "1", "--grace", "1 min", "--url", broker.url];
  const command = launch(t, [CLI, "worker", "measured.mjs", ...flags]);
  await connect(t, broker).submit("measured");
  for (const text of ["metrics flushed", "logs flushed", "a broken hook", "a hook without a promise", "the last hook"])
    await command.prints(text);
});
