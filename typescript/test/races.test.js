// The earliest event wins `ctx.race`, and every replay has that winner, however late its branches are.

import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { LeaseLost, worker, workflow } from "danube-tasks";
import { TestContext } from "danube-tasks/testing";

/** Longer than other branches wait for a late one. */
const late = () => sleep(1_300);
const prompt = () => undefined;
const never = () => new Promise(() => undefined);
const run = (task, handler, options) => task.run(workflow("orders", handler), options);

/** Returns a task with these entries, a minute after its beginning. Signals come last. */
function taskWith(given) {
  const entries = given.map(({ value, ...fields }, index) => ({
    kind: "step",
    index,
    position: index + 1,
    at: 0,
    is_failure: false,
    value: { text: JSON.stringify(value), content_type: "application/json" },
    ...fields,
  }));
  const directory = mkdtempSync(join(tmpdir(), "races-"));
  try {
    const log = join(directory, "log.json");
    writeFileSync(log, JSON.stringify({ entries, len: entries.length, now: 60_000 }));
    return new TestContext(null, { log });
  } finally {
    rmSync(directory, { recursive: true });
  }
}

describe("races", { concurrency: true }, () => {
  test("a signal counts by its time if no worker was there", async () => {
    for (const at of [5_000, 15_000]) {
      const task = taskWith([
        { tag: "sleep", name: "deadline", value: { ms: 10_000 } },
        { tag: "begin", name: "paid", value: {} },
        { kind: "signal", name: "paid", value: true, at },
      ]);
      const { index } = await run(task, (ctx) => ctx.race([ctx.sleep("deadline", 10), ctx.wait("paid")]));
      assert.equal(index, at < 10_000 ? 1 : 0);
    }
  });

  test("a retry opens a race again, and keeps the places of the calls that it repeats", async () => {
    const result = {
      index: 0,
      won: "wait a",
      returned: [],
      cancelled: ["wait b"],
      failure: { tag: "wait", name: "a" },
    };
    const task = taskWith([
      { tag: "begin", name: "b", value: {} },
      { tag: "again", name: "a", value: { tag: "wait" } },
      { tag: "race", name: "race", value: result },
      { kind: "signal", name: "b", value: true },
    ]);
    assert.equal((await run(task, (ctx) => ctx.race([ctx.wait("a"), ctx.wait("b")]))).index, 1);

    const retry = taskWith(["reserve", "charge"].map((name) => ({ tag: "again", name, value: { tag: "step" } })));
    const order = (name) => async (ctx) => {
      await ctx.step("reserve", prompt);
      return [await ctx.patched("new"), await ctx.step(name, () => name)];
    };
    await assert.rejects(run(retry, order("pay")), { reason: /would run `pay`.* recorded `charge`/ });
    assert.deepEqual(await run(retry, order("charge")), [false, "charge"]);
  });

  test("a skipped entry without a fingerprint holds any new step", async () => {
    const task = taskWith(["charge", "pack"].map((name) => ({ tag: "step", name, value: 1 })));
    const moved = (ctx) => ctx.step("pack", prompt).then(() => ctx.step("pay", prompt));
    await assert.rejects(run(task, moved), { reason: /would run `pay`.* recorded `charge`/ });
  });

  test("the first signal wins, and the other stays", async () => {
    const handler = async (ctx) => {
      const { value } = await ctx.race([ctx.wait("approve"), ctx.wait("reject")]);
      return [value, await ctx.wait("approve")];
    };
    for (const replay of [false, true]) {
      const task = new TestContext(null, { signals: { reject: "first", approve: "second" } });
      assert.deepEqual(await run(task, handler, { replay }), ["first", "second"]);
    }
  });

  test("a late winner wins again, in any place", async () => {
    const racing = (pause, order) => async (ctx) => {
      const approval = () => ctx.wait("ok").finally(pause);
      const { value } = await ctx.race(order([approval, ctx.sleep("deadline", 10)]));
      await ctx.sleep("later", 20);
      return value;
    };
    const task = new TestContext();
    task.sendSignal("ok", "yes", { after: 5 });
    assert.equal(await run(task, racing(prompt, Array.from)), "yes");
    const reversed = (entries) => entries.toReversed();
    assert.equal(await run(task, racing(late, reversed)), "yes");
  });

  for (const pauses of [
    [prompt, late],
    [never, prompt],
  ]) {
    test(`a loser that is ${pauses[1].name} in a replay gets as far as it did`, async () => {
      const task = new TestContext();
      task.sendSignal("ok", "yes", { after: 20 });
      for (const pause of pauses) {
        const value = await run(task, async (ctx) => {
          const approval = async () => {
            await pause();
            await ctx.wait("ok");
          };
          await ctx.race([approval, ctx.sleep("deadline", 10)]);
          return ctx.wait("ok");
        });
        assert.equal(value, "yes");
      }
      assert.equal(task.steps.filter(({ tag }) => tag === "wait").length, 1);
    });
  }

  test("a race without durable calls is recorded", async () => {
    const task = new TestContext();
    await run(task, (ctx) => ctx.race([never, prompt]));
    assert.equal((await run(task, (ctx) => ctx.race([prompt, late]))).index, 1);
  });

  test("nested races in a loop", async () => {
    const task = new TestContext();
    task.sendSignal("b", "B", { after: 15 });
    task.sendSignal("a", "A", { after: 16 });
    const handler = async (ctx) => {
      const values = [];
      while (values.length < 3) {
        const { value } = await ctx.race([ctx.sleep("idle", 10), ctx.race([ctx.wait("a"), ctx.wait("b")])]);
        values.push(value?.value ?? "idle");
      }
      return values;
    };
    assert.deepEqual(await run(task, handler, { replay: true }), ["idle", "B", "A"]);
  });

  for (const [name, define] of Object.entries({ worker, workflow })) {
    test(`a losing step of a ${name} starts once, is aborted, and cannot act`, async () => {
      const seen = [];
      const handler = async (ctx) => {
        const slow = async () => {
          await new Promise((resolve) => ctx.signal.addEventListener("abort", resolve));
          seen.push(ctx.cancelled, await ctx.progress("late").catch((error) => error instanceof LeaseLost));
          await never();
        };
        await ctx.race([ctx.step("slow", slow), ctx.step("fast", prompt)]);
        await ctx.sleep("later", 1);
      };
      await new TestContext().run(define("orders", handler));
      assert.deepEqual(seen, [true, true]);
    });
  }
});

test("a step lets an earlier signal pass on a busy event loop", async (t) => {
  const task = taskWith([
    { kind: "signal", name: "stop", value: true },
    { tag: "step", name: "work", value: 1, index: 0, at: 1 },
  ]);
  let busy = setImmediate(function keepBusy() {
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 30);
    busy = setImmediate(keepBusy);
  });
  t.after(() => clearImmediate(busy));
  const { index } = await run(task, (ctx) => ctx.race([ctx.step("work", prompt), ctx.wait("stop")]));
  assert.equal(index, 1);
});
