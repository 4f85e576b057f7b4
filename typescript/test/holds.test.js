// When a workflow is held, and how it goes on. Each `run` on one test context stands for a deploy.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { worker, workflow } from "danube-tasks";
import { Held, Parked, TestContext } from "danube-tasks/testing";
import { range } from "./support.js";

const skips = (action, recorded) => `would ${action}, but has not reached its recorded \`${recorded}\``;
const runs = (call, recorded) => skips(`run \`${call}\``, recorded);
const WAITING = 'waiting for signal "end"';

/** `deploy` runs a handler that gets a short form of `ctx.step`, and returns its result or why it has stopped. */
function newTask() {
  const task = new TestContext(null, { replies: { parts: 1 } });
  const ran = [];
  async function deploy(handler, define = workflow) {
    const stepOf =
      (ctx) =>
      (name, ...args) =>
        ctx.step(name, () => ran.push([name, ...args].join(" ")), { args });
    try {
      return await task.run(define("orders", (ctx) => handler(ctx, stepOf(ctx))));
    } catch (error) {
      if (!(error instanceof Parked)) throw error;
      assert.equal(error instanceof Held, error.reason.startsWith("would"));
      return error.reason;
    }
  }
  return { task, ran, deploy };
}

/** Returns a handler that makes these steps, each a name with its arguments, and then waits. */
function sequence(...calls) {
  return async (ctx, step) => {
    for (const call of calls) await step(...call.split(" "));
    return ctx.wait("end");
  };
}

// A hold first waits for late branches.
describe("holds", { concurrency: true }, () => {
  for (const [name, define] of Object.entries({ worker, workflow })) {
    test(`a renamed step holds the task of a ${name} until a rollback`, async () => {
      const { task, ran, deploy } = newTask();
      await deploy(sequence("charge"), define);
      assert.equal(await deploy(sequence("charge_card")), runs("charge_card", "charge"));
      task.sendSignal("end", "shipped");
      assert.equal(await deploy(sequence("charge")), "shipped");
      assert.deepEqual(ran, ["charge"]);
    });
  }

  for (const [kind, call] of Object.entries({
    sleep: (ctx, name) => ctx.sleep(name, 1),
    wait: (ctx, name) => ctx.wait(name),
    spawn: (ctx, name) => ctx.spawn(name, "parts"),
    defer: (ctx, name) => ctx.defer(name, "parts"),
  })) {
    test(`a renamed ${kind} holds the task, and records nothing`, async () => {
      const { task, deploy } = newTask();
      await deploy((ctx) => call(ctx, "old").then(() => ctx.wait("end")));
      const { length } = task.steps;
      assert.equal(await deploy((ctx) => call(ctx, "new")), runs("new", "old"));
      assert.equal(task.steps.length, length);
    });
  }

  test("a renamed step that has only a failed try holds the task", async () => {
    const { deploy } = newTask();
    const fail = () => Promise.reject(new Error("down"));
    await deploy((ctx) => ctx.race([ctx.step("old", fail, { backoff: "1h" }), ctx.sleep("limit", 1)]));
    assert.equal(await deploy(sequence("new")), runs("new", "old"));
  });

  test("removed and reordered steps, and changed arguments, hold nothing", async () => {
    const { task, ran, deploy } = newTask();
    await deploy(sequence("a", "b 1", "c"));
    task.sendSignal("end", "done");
    assert.equal(await deploy(sequence("c", "b 2")), "done");
    assert.deepEqual(ran, ["a", "b 1", "c"]);
  });

  test("a handler that ends early is held, even without any call", async () => {
    const { task, deploy } = newTask();
    await deploy(sequence("a"));
    assert.equal(await deploy(() => 1), skips("return", "a"));
    assert.equal(await deploy((ctx, step) => step("a").then(assert.fail)), skips("fail with AssertionError", "end"));
    task.accept(skips("return", "a"));
    assert.equal(await deploy(() => 1), 1);
  });

  test("a loop in another order is held before it pays anyone twice", async () => {
    const { ran, deploy } = newTask();
    await deploy(sequence("pay ann", "pay bob"), worker);
    const reason = "would confuse the calls of `pay`, whose arguments were recorded in another order";
    assert.equal(await deploy(sequence("pay cy", "pay bob", "pay ann")), reason);
    assert.deepEqual(ran, ["pay ann", "pay bob"]);
  });

  test("a fan-out with its items in another order is held", async () => {
    const { deploy } = newTask();
    const fanOut = (items) => async (ctx) => ctx.join(await ctx.spawnMany("ask", "parts", items));
    await deploy(fanOut(["a", "b"]));
    assert.deepEqual(await deploy(fanOut(["a", "c"])), [1, 1]);
    assert.match(await deploy(fanOut(["b", "a"])), /^would confuse the calls of `ask`/);
    assert.match(await deploy(fanOut(["b", "c"])), /^would confuse the calls of `ask`/);
    assert.match(await deploy(fanOut(["b"])), /^would confuse the children of `ask`/);
  });

  test("a renamed and moved step holds the task, and a removed one does not", async () => {
    const { deploy } = newTask();
    const charge = (person) => person;
    const mail = (person) => person;
    const args = ["ann"];
    await deploy((ctx, step) => ctx.step("charge", charge, { args }).then(() => step("pack")));
    const last = (fn) => (ctx, step) => step("pack").then(() => ctx.step("new", fn, { args }));
    assert.equal(await deploy(last(charge)), runs("new", "charge"));
    assert.equal(await deploy(last(mail)), "ann");
  });

  for (const [old, moved, reason] of [
    ["charge", "pay", runs("pay", "charge")],
    ["charge", "pay ann", runs("pay", "charge")],
    ["charge ann 5", "pay ann 6", runs("pay", "charge")],
    ["charge a b c d e f ann", "pay ann", runs("pay", "charge")],
    ["charge ann", "pay bob", WAITING],
  ]) {
    test(`"${old}" is removed, and "${moved}" comes later: ${reason}`, async () => {
      const { deploy } = newTask();
      await deploy(sequence(old, "pack"), worker);
      assert.equal(await deploy(sequence("pack", moved)), reason);
    });
  }

  test("an anonymous function counts by its code, however that is formatted", async () => {
    const { deploy } = newTask();
    await deploy((ctx, step) =>
      ctx.step("charge", new Function('return () => String("a")')()).then(() => step("pack")),
    );
    const last = (code) => (ctx, step) => step("pack").then(() => ctx.step("new", new Function(`return ${code}`)()));
    assert.equal(await deploy(last("()=>String(\n'a',\n)")), runs("new", "charge"));
    assert.equal(await deploy(last('() => String("b")')), "b");
  });

  test("one acceptance settles a removed step", async () => {
    const { task, ran, deploy } = newTask();
    await deploy(sequence("notify", "notify", "pack"), worker);
    task.accept(runs("ship", "notify"));
    assert.equal(await deploy(sequence("pack", "ship", "bill")), WAITING);
    assert.deepEqual(ran.slice(3), ["ship", "bill"]);
  });

  test("one acceptance settles a removed wait", async () => {
    const { task, deploy } = newTask();
    await deploy(sequence());
    task.accept(runs("a", "end"));
    assert.equal(await deploy((ctx, step) => step("a").then(() => step("b"))), 2);
  });

  test("a stall does not use up the wait for a late branch", async () => {
    const { deploy } = newTask();
    const stalling = async (step) => {
      await sleep(50);
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1_100);
      await sleep(50);
      return step("late");
    };
    await deploy((ctx, step) => step("late"));
    assert.deepEqual(await deploy((ctx, step) => Promise.all([step("crashed"), stalling(step)])), [2, 1]);
  });

  test("an added argument hides no change of order", async () => {
    const { deploy } = newTask();
    await deploy((ctx, step) => step("pay", "bob"));
    assert.match(await deploy(sequence("pay ann EUR", "pay bob EUR")), /^would confuse the calls of `pay`/);
    assert.equal(await deploy(sequence("pay bob EUR", "pay ann EUR", "pay bob EUR")), WAITING);
  });

  test("a rename holds the task while the branch beside it ends a wait", async () => {
    const { task, deploy } = newTask();
    // Its function differs too, so only its place shows the rename.
    const both = (name) => (ctx) => Promise.all([sleep(200).then(() => ctx.step(name, Date.now)), ctx.wait("end")]);
    await deploy(sequence("old"));
    task.sendSignal("end");
    assert.equal(await deploy(both("new")), runs("new", "old"));
  });

  test("a reason tells two kinds of one name apart", async () => {
    const { deploy } = newTask();
    await deploy(sequence("go"));
    assert.equal(await deploy((ctx) => ctx.wait("go")), "would run `go`, but has not reached its recorded step `go`");
  });

  test("a branch that begins late hides no rename, and a patch waits for it", async () => {
    const { deploy } = newTask();
    await deploy((ctx, step) => step("a").then(() => step("b")));
    const renamed = (ctx, step) => Promise.all([sleep(30).then(() => step("new")), step("b")]);
    assert.equal(await deploy(renamed), runs("new", "a"));
    const patched = (ctx, step) =>
      Promise.all([sleep(30).then(() => step("b")), step("a").then(() => ctx.patched("p"))]);
    assert.deepEqual(await deploy(patched), [2, true]);
  });

  test("the arguments of a failed try count, also after a try with others", async () => {
    const { deploy } = newTask();
    const options = { args: ["ann"], backoff: "1h" };
    await deploy((ctx) => ctx.race([ctx.sleep("limit", 1), ctx.step("pay", assert.fail, options)]));
    await deploy((ctx, step) => step("pay", "bob"));
    assert.match(await deploy(sequence("pay bob", "pay ann")), /^would confuse/);
  });

  test("a step that a deploy adds to a loop runs only for tasks that have not passed its patch", async () => {
    const chat = (bills) => async (ctx, step) => {
      for (;;) {
        await ctx.wait("end");
        if (await bills(ctx)) await step("bill");
      }
    };
    const patched = chat((ctx) => ctx.patched("billing"));
    const [old, fresh] = [newTask(), newTask()];
    old.task.sendSignal("end");
    for (const { deploy } of [old, fresh]) await deploy(chat(() => false));
    assert.equal(await old.deploy(chat(() => true)), runs("bill", "end"));
    for (const { task, deploy } of [old, fresh, old, fresh]) {
      task.sendSignal("end");
      assert.equal(await deploy(patched), WAITING);
    }
    assert.deepEqual([old.ran, fresh.ran], [[], ["bill", "bill"]]);
  });

  test("a patch ignores the entries of other branches, and hides no rename", async () => {
    const { deploy } = newTask();
    const branch = (step) => step("a").then(() => step("b"));
    await deploy((ctx, step) => branch(step));
    assert.deepEqual(await deploy((ctx, step) => Promise.all([ctx.patched("p"), branch(step)])), [true, 2]);
    assert.equal(await deploy((ctx, step) => ctx.patched("p").then(() => step("x"))), runs("x", "a"));
  });

  test("each of two renames needs its own acceptance", async () => {
    const { task, ran, deploy } = newTask();
    await deploy(sequence("a", "b"), worker);
    task.accept(runs("x", "a"));
    assert.equal(await deploy(sequence("x", "y")), runs("y", "b"));
    task.accept(runs("y", "b"));
    assert.equal(await deploy(sequence("x", "y")), WAITING);
    task.sendSignal("end", "done");
    assert.equal(await deploy(sequence("x", "y")), "done");
    assert.deepEqual(ran, ["a", "b", "x", "y"]);
  });

  test("an accepted addition does not cover the rename behind it", async () => {
    const { task, deploy } = newTask();
    await deploy(sequence("charge 5"), worker);
    task.accept(runs("audit", "charge"));
    assert.equal(await deploy(sequence("audit", "pay 5")), runs("pay", "charge"));
  });

  test("an acceptance does not cover later entries", async () => {
    const { task, deploy } = newTask();
    task.accept(runs("x", "a"));
    await deploy(sequence("a"));
    assert.equal(await deploy(sequence("x")), runs("x", "a"));
  });

  test("a new call waits for a branch that is late", async () => {
    const { ran, deploy } = newTask();
    await deploy((ctx, step) => step("late"));
    await deploy((ctx, step) => Promise.all([step("crashed"), sleep(30).then(() => step("late"))]));
    assert.deepEqual(ran, ["late", "crashed"]);
  });

  test("a rename in a late branch is not hidden by the later entries of another", async () => {
    const { deploy } = newTask();
    await deploy(sequence("first", "old", "other"), worker);
    const reason = await deploy(async (ctx, step) => {
      await Promise.all([step("first"), step("other")]);
      await sleep(1);
      await step("new");
    });
    assert.equal(reason, runs("new", "old"));
  });

  test("a wait that has lost a race hides no rename once its winner is removed", async () => {
    const { task, deploy } = newTask();
    await deploy((ctx, step) => ctx.race([ctx.wait("go"), ctx.sleep("limit", 1)]).then(() => step("old")));
    task.sendSignal("go");
    assert.equal(await deploy((ctx, step) => ctx.wait("go").then(() => step("new"))), runs("go", "limit"));
  });

  test("the reason names a renamed step, and not the wait beside it", async () => {
    const { task, deploy } = newTask();
    const both = (name) => (ctx, step) => Promise.all([ctx.wait("end"), ctx.sleep("nap", 1).then(() => step(name))]);
    await deploy(both("old"));
    assert.equal(await deploy(both("new")), runs("new", "old"));
    task.accept(runs("new", "old"));
    assert.equal(await deploy(both("new")), WAITING);
  });

  test("the renamed winner of a race holds the task", async () => {
    const { deploy } = newTask();
    const racing = (name) => async (ctx, step) => {
      await ctx.race([step(name), ctx.sleep("limit", 1)]);
      await ctx.sleep("later", 2);
    };
    await deploy(racing("old"));
    assert.equal(await deploy(racing("new")), runs("new", "old"));
  });

  test("a held handler runs no catch, and none of its branches has an effect", async () => {
    const { task, ran, deploy } = newTask();
    await deploy(sequence("a", "b"), worker);
    let left;
    await deploy((ctx, step) => {
      left = ctx;
      return Promise.all([step("x").catch(() => ran.push("catch")), step("b").then(() => step("next"))]);
    });
    await Promise.race([left.step("late", () => ran.push("late")), left.emit(1), left.progress("late"), sleep(1)]);
    assert.deepEqual([ran, task.statuses, task.output, left.signal.aborted], [["a", "b"], [], {}, true]);
  });

  test("empty, large and refused fan-outs replay without a hold", async () => {
    const handler = async (ctx) => {
      await ctx.spawnMany("none", "parts", []);
      await assert.rejects(ctx.spawnMany("same", "parts", [1, 2], { dedup: "one" }), { name: "StepRefused" });
      return (await ctx.spawnMany("many", "parts", range(1_001))).length;
    };
    assert.equal(await new TestContext().run(workflow("orders", handler), { replay: true }), 1_001);
  });
});
