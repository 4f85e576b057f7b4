// The tries, races and deferred tasks of workflows: first without a broker, and then through the command.

import assert from "node:assert/strict";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { test } from "node:test";
import { PermanentError, Retry, StepFailed, worker, workflow } from "danube-tasks";
import { TestContext } from "danube-tasks/testing";
import { fingerprintOf } from "./node_modules/danube-tasks/dist/steps/fingerprint.js";
import { StepLog } from "./node_modules/danube-tasks/dist/steps/replay.js";
import { CLI, connect, launch, sharedBroker, until, untilState } from "./support.js";

const broker = await sharedBroker();
const valuesOf = (task, tag) => task.steps.filter((entry) => entry.tag === tag).map(({ value }) => value);

function provision() {
  throw new RangeError("503");
}

for (const replay of [false, true]) {
  const suffix = replay ? ", with a replay after every entry" : "";
  const run = (task, handler, options = {}) => task.run(workflow("orders", options, handler), { replay });

  test(`a handler does not see a failed try, and the next has its key and replaces its output${suffix}`, async () => {
    const task = new TestContext();
    const keys = [];
    const flaky = async (ctx) => {
      await ctx.emit(keys.push(ctx.stepKey));
      if (keys.length === 1) throw new Retry({ delay: "1h" });
      return keys.length === 2 ? provision() : "ready";
    };
    const handler = (ctx) => ctx.step("provision", () => flaky(ctx)).catch(() => "refunded");
    assert.equal(await run(task, handler, { backoff: 0 }), "ready");
    assert.deepEqual([new Set(keys).size, task.elapsed, task.output], [1, 3_600, { provision: [3] }]);
  });

  test(`a step that has used up its retries fails for good${suffix}`, async () => {
    const task = new TestContext();
    const handler = (ctx) => ctx.step("provision", provision, { retries: 3 });
    const error = await run(task, handler, { retries: 0, backoff: 2 }).catch((error) => error);
    assert.ok(error instanceof StepFailed);
    assert.deepEqual([error.type, error.tries, task.elapsed], ["RangeError", 4, 2 + 4 + 8]);
    assert.match(error.traceback, /^RangeError: 503\n {4}at provision .*$/);
  });

  test(`the log names the failure that has ended the task, and whether steps followed${suffix}`, async () => {
    for (const compensates of [false, true]) {
      const task = new TestContext();
      const handler = async (ctx) => {
        await ctx.step("optional", provision).catch(() => undefined);
        const cause = await ctx.step("provision", provision).catch((error) => error);
        if (compensates) await ctx.step("refund", () => 1);
        throw new PermanentError("no machine", { cause });
      };
      await assert.rejects(run(task, handler, { retries: 0 }), /no machine/);
      const { tag, name, value } = task.steps.at(-1);
      assert.deepEqual([tag, name, value], ["failed", "provision", { tag: "step", is_continued: compensates }]);
    }
  });

  for (const [form, race] of Object.entries({
    calls: async (ctx) => (await ctx.race([ctx.wait("say"), ctx.sleep("idle", 10)])).value,
    functions: async (ctx) => (await ctx.race([() => ctx.wait("say"), () => ctx.sleep("idle", 10)])).value,
    promises: (ctx) => Promise.race([ctx.wait("say"), ctx.sleep("idle", 10)]),
  })) {
    test(`a race of ${form} in a loop takes each signal once${suffix}`, async () => {
      const task = new TestContext();
      for (const after of [5, 25, 26]) task.sendSignal("say", after, { after });
      const rounds = await run(task, async (ctx) => {
        const values = [];
        while (values.length < 6) values.push((await race(ctx)) ?? "idle");
        return values;
      });
      assert.deepEqual(rounds, [5, "idle", "idle", 25, 26, "idle"]);
    });
  }

  test(`the losers of a race keep no signal, are not tried again, and run no catch${suffix}`, async () => {
    const task = new TestContext(null, { signals: { a: 1, b: 2 } });
    const caught = [];
    const result = await run(task, async (ctx) => {
      const failing = () => ctx.step("provision", provision).catch((error) => caught.push(error));
      const winner = await ctx.race([ctx.wait("a"), ctx.wait("b"), failing]);
      await ctx.sleep("later", "1h");
      return [winner, await ctx.wait("b")];
    });
    assert.deepEqual([result, caught, valuesOf(task, "try").length], [[{ index: 0, value: 1 }, 2], [], 1]);
  });

  test(`a deferred task is submitted once, if its parent ends in its way${suffix}`, async () => {
    for (const fails of [false, true]) {
      const task = new TestContext();
      await run(task, async (ctx) => {
        await ctx.defer("always", "cleanup", "always");
        await ctx.defer("undo", "cleanup", "undo", { on: ["failed"] });
        if (fails) throw new PermanentError("declined");
      }).catch((error) => assert.equal(error.message, "declined"));
      const submitted = task.submitted.map(({ data }) => data);
      assert.deepEqual(submitted, fails ? ["always", "undo"] : ["always"]);
    }
  });
}

test("a timeout aborts only its try, which can then emit nothing", async () => {
  const ctx = new TestContext();
  let late;
  const hang = () => (late = once(ctx.signal, "abort").then(() => ctx.emit("late")));
  await assert.rejects(ctx.step("hang", hang, { timeout: 0.01, retries: 1 }), { type: "TimeoutError", tries: 2 });
  await assert.rejects(late, { name: "TimeoutError" });
  assert.deepEqual([ctx.signal.aborted, ctx.output], [false, {}]);
});

test("bad arguments are refused, and record nothing", async () => {
  const ctx = new TestContext();
  for (const options of [{ retries: -1 }, { timeout: 0 }, { backoff: -1 }])
    await assert.rejects(ctx.step("a", provision, options), RangeError);
  await assert.rejects(ctx.step("a", provision, { args: "text" }), TypeError);
  for (const options of [{ on: [] }, { on: "done" }, { on: ["dead"] }, { delay: 1 }, { onn: ["done"] }])
    await assert.rejects(ctx.defer("a", "cleanup", null, options), TypeError);
  for (const calls of [[], [Promise.resolve()], undefined]) await assert.rejects(ctx.race(calls), TypeError);
  assert.deepEqual(ctx.steps, []);
});

test("a fingerprint ignores order and what cannot be encoded, and consumes nothing", () => {
  const iterator = [1].values();
  const cyclic = [];
  cyclic.push(cyclic);
  const expected = fingerprintOf([{ a: 1, b: new Set(["x", "y"]) }]);
  assert.equal(fingerprintOf([iterator, { b: new Set(["y", "x"]), a: 1 }, cyclic, provision]), expected);
  assert.notEqual(fingerprintOf([{ iterator, user: 1 }]), fingerprintOf([{ iterator, user: 2 }]));
  assert.notEqual(fingerprintOf([{ a: 1, b: ["y", "x"] }]), expected);
  assert.deepEqual([fingerprintOf([iterator]), [...iterator]], ["", [1]]);
});

test("a fingerprint has the same stored form as in Python", () => {
  assert.equal(fingerprintOf(["ann", { b: 1, a: null }], "pay"), "ef7ef3daa3a59ef4@9350872d:97092015e4f6");
});

test("an entry counts once if a read overtakes its confirmation", () => {
  const log = new StepLog();
  const entry = { index: 0, tag: "step", name: "a" };
  log.addPage({ entries: [{ ...entry, kind: "step", position: 1, at: 1 }], now: 1 });
  log.addWritten(entry);
  assert.equal(log.nextIndex, 1);
});

const order = (name) => async (ctx) => [await ctx.step(name, () => name), await ctx.wait("shipped")];

async function waitingOrder(client, topic) {
  const working = await client.working(workflow(topic, order("charge")));
  const task = await client.submit(topic);
  await untilState(client, task, "parked");
  await working.close();
  await client.signal(task, "shipped", true);
  return task;
}

for (const flag of ["concurrency", "processes"]) {
  test(`with --${flag}, a deploy holds a task, and a step's timeout fails no attempt`, async (t) => {
    const client = connect(t, broker);
    const task = await waitingOrder(client, flag);
    // A stall may cost an attempt. If the time of a step counted, "longer" would cost all of them.
    writeFileSync(
      `${flag}.mjs`,
      `import { workflow } from "danube-tasks";
      const hang = () => new Promise(() => {});
      export const order = workflow("${flag}", { retries: 20, backoff: 0.001, timeout: 1 }, async (ctx) => [
        await ctx.step("hang", hang, { retries: 0 }).catch((error) => error.type),
        await ctx.step("longer", hang, { retries: 0, timeout: 1.5 }).catch((error) => error.type),
      ]);`,
    );
    const command = launch(t, [CLI, "worker", `${flag}.mjs`, `--${flag}`, "1", "--url", broker.url]);
    const errors = await client.result(await client.submit(flag), { timeout: 60 });
    assert.deepEqual(errors, ["TimeoutError", "TimeoutError"]);
    const held = await until(async () => (await client.tasks(flag, { state: "held" }))[0]);
    assert.ok(held.heldSince instanceof Date);
    await command.prints("is held: it would run `hang`, but has not reached its recorded `charge`");
    command.child.kill("SIGTERM");
    await command.ended;
    await client.working(workflow(flag, order("charge")));
    assert.deepEqual(await client.result(task, { timeout: 60 }), ["charge", true]);
  });
}

test("a worker warns where a workflow would be held", async (t) => {
  const client = connect(t, broker);
  const task = await waitingOrder(client, "warned");
  await client.working(worker("warned", order("pay")));
  assert.deepEqual(await client.result(task, { timeout: 60 }), ["pay", true]);
  assert.equal(client.logged.filter((line) => line.includes("a workflow would be held: it would run `pay`")).length, 1);
});

test("the error of a task names its step, and opens at the application's frames", async (t) => {
  const client = connect(t, broker);
  for (const [topic, define] of Object.entries({ worker, workflow })) {
    await client.working(define(topic, { retries: 0 }, (ctx) => ctx.step("machine", provision)));
    const { cause } = await client.result(await client.submit(topic), { timeout: 60 }).catch((error) => error);
    assert.equal(cause.step, "machine");
    assert.match(/ {4}at .*/.exec(cause.traceback)[0], /at provision /);
  }
});

test("a workflow passes its tenant on, and its deferred task learns of a cancellation", async (t) => {
  const client = connect(t, broker);
  const seen = {};
  const parent = workflow("tenants", async (ctx) => {
    await ctx.defer("release", "below", "deferred");
    await ctx.step("submit", () => ctx.submit("below", "submitted", { priority: "bulk" }));
    await ctx.wait("never");
  });
  const child = worker("below", ({ data, attributes, key, parentEnd }) => {
    seen[data] = [attributes["x-danube-fairness-key"], attributes["x-danube-priority"], key, parentEnd];
  });
  await client.working([parent, child]);
  const task = await client.submit(parent, null, { key: "acme", priority: "urgent" });
  assert.deepEqual(await until(() => seen.submitted), ["acme", "bulk", undefined, undefined]);
  await client.cancel(task);
  assert.deepEqual(await until(() => seen.deferred), ["acme", "urgent", undefined, { task, state: "cancelled" }]);
});
