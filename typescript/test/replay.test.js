// Durable handlers without a broker. The rules that Python shares are scenarios in interop/workers.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as turn } from "node:timers/promises";
import { ChildFailed, NoResponder, PermanentError, Retry, StepFailed, worker } from "danube-tasks";
import { Parked, TestContext } from "danube-tasks/testing";
import { range } from "./support.js";

const recorded = (ctx) => ctx.steps.filter(({ tag }) => tag).map(({ tag, name }) => `${tag} ${name}`);
const search = worker("search", async (ctx) => {
  await ctx.sleep("think", "1h");
  return ctx.data.toUpperCase();
});

function research(ran) {
  return worker("research", async (ctx) => {
    const questions = await ctx.step("plan", () => (ran.push("plan"), [...ctx.data]));
    const answers = await ctx.join(await ctx.spawnMany("ask", search, questions));
    if (!(await ctx.wait("approval", { timeout: "3d", default: false }))) return "declined";
    await ctx.submitWithAck("archive", answers);
    return ctx.step("write", async () => {
      ran.push("write");
      for (const answer of answers) await ctx.emit(answer);
      return answers.join("");
    });
  });
}

for (const [mode, deliveries, run] of [
  ["directly", 0, (ctx, handler) => handler(ctx)],
  ["through run", 3, (ctx, handler) => ctx.run(handler)],
  ["with a replay after every entry", 8, (ctx, handler) => ctx.run(handler, { replay: true })],
]) {
  test(`an agent runs to its end in virtual time, ${mode}`, async () => {
    const ran = [];
    const ctx = new TestContext("ab", { workers: [search] });
    ctx.sendSignal("approval", true, { after: "2d" });
    assert.equal(await run(ctx, research(ran)), "AB");
    assert.deepEqual([ran, ctx.elapsed, ctx.deliveries], [["plan", "write"], 172_800, deliveries]);
    assert.deepEqual(ctx.output, { write: ["A", "B"] });
    const submitted = ctx.submitted.map(({ topic, data }) => `${topic} ${data}`);
    assert.deepEqual(submitted, ["/default/search a", "/default/search b", "archive A,B"]);
  });
}

test("a wait takes a given signal, or times out after the children's time and its own", async () => {
  const approved = new TestContext("a", { replies: { search: "x" }, signals: { approval: true } });
  assert.deepEqual([await approved.run(research([])), approved.elapsed], ["x", 0]);
  const late = new TestContext("ab", { workers: [search] });
  late.sendSignal("approval", true, { after: "4d" });
  assert.deepEqual([await late.run(research([])), late.elapsed], ["declined", 3_600 + 259_200]);
});

test("a run says what it lacks, and continues after a signal", async () => {
  const ctx = new TestContext();
  const handler = (ctx) => ctx.waitAny(["yes", "no"]);
  await assert.rejects(ctx.run(handler), (error) => error instanceof Parked && /"yes" or "no"$/.test(error.reason));
  ctx.sendSignal("no", 1);
  assert.deepEqual(await ctx.run(handler), { name: "no", value: 1 });
  await assert.rejects(new TestContext("a").run(research([])), NoResponder);
  await assert.rejects(new TestContext().wait("go"), Parked);
});

test("a chord of 3,000 parts is split, and a retry spawns none again", async () => {
  const ctx = new TestContext(null, { workers: [worker("parts", (ctx) => 2 * ctx.data)] });
  const chord = async (ctx) => {
    const children = await ctx.spawnMany("parts", "parts", range(3_000));
    if (ctx.attempt === 1) throw new Error("after the spawn");
    return ctx.join(children);
  };
  await assert.rejects(ctx.run(chord, { replay: true }), /after the spawn/);
  assert.deepEqual(
    await ctx.run(chord),
    range(3_000).map((part) => 2 * part),
  );
  assert.deepEqual([recorded(ctx), ctx.submitted.length], [["spawn parts", "spawn parts/2", "spawn parts/3"], 3_000]);
});

test("a park runs no catch or finally, rejects no promise, and aborts the signal", async () => {
  const seen = [];
  const branch = async (ctx, name) => {
    for (;;) {
      try {
        return await ctx.wait(name);
      } catch (error) {
        seen.push(error);
      } finally {
        seen.push(name);
      }
    }
  };
  const handler = async (ctx) => {
    ctx.signal.addEventListener("abort", () => seen.push([ctx.signal.reason.name, ctx.cancelled]));
    const [first, second] = [branch(ctx, "a"), branch(ctx, "b")];
    return [await first, await second];
  };
  await assert.rejects(new TestContext().run(handler), Parked);
  await turn();
  assert.deepEqual(seen, [["Parked", false]]);
});

test("a handler that catches what `park` throws records nothing more", async () => {
  const ctx = new TestContext();
  await assert.rejects(
    ctx.run((ctx) => ctx.park("why").catch(() => ctx.step("refund", () => 1))),
    Parked,
  );
  assert.deepEqual(recorded(ctx), []);
});

test("a failed attempt first records the steps that its other branches are running", async () => {
  const ctx = new TestContext();
  const fail = () => Promise.reject(new Retry());
  await assert.rejects(
    ctx.run((ctx) => Promise.all([ctx.step("slow", turn), ctx.step("fails", fail)])),
    Retry,
  );
  assert.deepEqual(recorded(ctx), ["step slow"]);
});

test("the first run gets the values and errors that a replay gets", async () => {
  class Declined extends PermanentError {}
  const ctx = new TestContext();
  assert.equal(await ctx.step("date", () => new Date(0)), "1970-01-01T00:00:00.000Z");
  assert.deepEqual(await ctx.step("date", () => new Date(0), { resultType: (text) => new Date(text) }), new Date(0));
  assert.deepEqual(await ctx.step("bytes", () => Uint8Array.of(255)), Uint8Array.of(255));
  assert.equal(await ctx.step("nothing", () => undefined), null);
  const error = await ctx.step("charge", () => Promise.reject(new Declined("no"))).catch((error) => error);
  assert.ok(error instanceof StepFailed && error.cause instanceof Declined);
  assert.equal(error.message, 'step "charge" failed: Declined: no');
  await assert.rejects(
    ctx.step("nan", () => NaN),
    { name: "StepFailed", step: "nan", type: "InvalidPayload" },
  );
});

test("children are retried, and a failed one is a permanent error of the join", async () => {
  const flaky = worker("flaky", { retries: 1 }, (ctx) => {
    if (!ctx.isLastAttempt) throw new Retry({ delay: 5 });
    return ctx.attempt;
  });
  const ctx = new TestContext(null, { workers: [flaky], replies: { broken: new RangeError("no") } });
  const children = [await ctx.spawn("a", flaky), await ctx.spawn("b", "broken")];
  const [attempts, error] = await ctx.join(children, { returnErrors: true });
  assert.ok(error instanceof ChildFailed);
  assert.deepEqual([attempts, ctx.elapsed, error.step, error.type], [2, 5, "b", "RangeError"]);
  await assert.rejects(
    ctx.step("rethrow", () => Promise.reject(error)),
    { type: "ChildFailed" },
  );
  await assert.rejects(ctx.join({ name: "a", number: 1 }), { name: "StepRefused", type: "Invalid" });
  await assert.rejects(ctx.join(ctx.spawn("c", flaky)), TypeError);
});

test("the retries of a child count from its last step", async () => {
  const seen = [];
  const child = worker("child", { retries: 1 }, async (ctx) => {
    if (ctx.attempt === 2) await ctx.step("progress", () => 1);
    seen.push(ctx.isLastAttempt);
    throw new Error("again");
  });
  const ctx = new TestContext(null, { workers: [child] });
  await ctx.join(await ctx.spawn("one", child), { returnErrors: true });
  assert.deepEqual(seen, [false, false, true]);
});

test("a replay finds a handler whose calls depend on something unrecorded", async () => {
  let runs = 0;
  const handler = (ctx) => ctx.step(`step-${runs++}`, () => 1);
  await assert.rejects(new TestContext().run(handler, { replay: true }), /not replay-safe.* the step "step-0"/);
});

test("a full log is a permanent error that names the step", async () => {
  const ctx = new TestContext();
  await assert.rejects(ctx.spawnMany("all", "parts", range(10_000)), { step: "all", type: "StepLogFull" });
});

test("a replay does not restart a wait that has failed", async () => {
  const ctx = new TestContext(null);
  const running = ctx.run((ctx) => ctx.wait("go", { timeout: 5 }), { replay: true });
  await assert.rejects(running, { name: "WaitTimeout" });
  const entries = ctx.steps.map(({ tag, isFailure }) => `${tag} ${isFailure}`);
  assert.deepEqual([entries, ctx.elapsed], [["timer false", "timer false", "wait true"], 5]);
});

const race = (calls) => Promise.race(Object.entries(calls).map(([name, call]) => call.then(() => name)));

test("each kind of call keeps its win of a race", async () => {
  const child = worker("child", (ctx) => ctx.sleep("work", ctx.data));
  for (const first of ["join", "wait", "sleep"]) {
    const after = (name) => (name === first ? "1h" : "2h");
    const winners = new Set();
    const ctx = new TestContext(null, { workers: [child] });
    ctx.sendSignal("go", null, { after: after("wait") });
    await ctx.run(async (ctx) => {
      const one = await ctx.spawn("one", child, after("join"));
      winners.add(await race({ join: ctx.join(one), wait: ctx.wait("go"), sleep: ctx.sleep("nap", after("sleep")) }));
      await ctx.sleep("later", "1d");
    });
    assert.deepEqual([...winners], [first]);
  }
});

test("branches that take turns keep their values, and unused entries hold back nothing", async () => {
  const seen = [];
  await new TestContext().run(async (ctx) => {
    if (!seen.length) await ctx.step("removed", () => 1);
    const save = async (name, gate) => {
      await ctx.step(name, () => gate);
      return ctx.step("save", () => name);
    };
    let open;
    const slow = save("slow", new Promise((resolve) => (open = resolve)));
    const fast = save("fast").finally(open);
    seen.push([await race({ slow, fast }), await slow, await fast]);
    await ctx.sleep("later", 1);
  });
  assert.deepEqual(seen, Array(2).fill(["fast", "slow", "fast"]));
});

test("a step after a caught error has its own name and key", async () => {
  const keys = {};
  const ctx = new TestContext();
  const result = await ctx.run(async (ctx) => {
    let item;
    const send = () => {
      keys[item] = ctx.stepKey;
      return item === "bad" ? Promise.reject(new Error("down")) : item;
    };
    const sent = [];
    for (item of ["bad", "good"]) sent.push(await ctx.step("send", send).catch(() => "skipped"));
    await ctx.sleep("later", 1);
    return sent;
  });
  assert.deepEqual(result, ["skipped", "good"]);
  assert.notEqual(keys.bad, keys.good);
  assert.deepEqual(recorded(ctx), ["step send#2", "sleep later"]);
});
