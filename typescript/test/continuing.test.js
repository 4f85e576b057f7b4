// `continueWith` and `shouldContinue` without a broker.

import assert from "node:assert/strict";
import { test } from "node:test";
import { worker, workflow } from "danube-tasks";
import { TestContext } from "danube-tasks/testing";
import { LogUsage } from "./node_modules/danube-tasks/dist/steps/usage.js";
import { range } from "./support.js";

const entriesOf = (task, tag) => task.steps.filter((entry) => entry.tag === tag);
const ignore = () => undefined;
const noValue = () => null;

/** Returns a handler that continues with the number of its rounds. */
const looping = (round) => async (ctx) => {
  for (let rounds = 1; ; rounds++) {
    await round(ctx);
    if (await ctx.shouldContinue()) return ctx.continueWith(rounds);
  }
};

for (const replay of [false, true]) {
  const suffix = replay ? ", with a replay after every entry" : "";

  test(`a log is long by its entries, its children or its values${suffix}`, async () => {
    for (const [round, rounds] of [
      [(ctx) => ctx.step("answer", noValue), 30],
      [async (ctx) => ctx.join(await ctx.spawnMany("tools", "tools", range(14))), 2],
      [(ctx) => ctx.step("answer", () => new Uint8Array(1 << 19)), 2],
    ]) {
      const task = new TestContext(0, { replies: { tools: 1 } });
      await task.run(workflow("chat", looping(round)), { replay });
      assert.equal(task.successor.data, rounds);
      assert.deepEqual(
        entriesOf(task, "long").map(({ value }) => value),
        [{ call: rounds }],
      );
    }
  });

  test(`a wait that has lost its race gives its signal to the successor${suffix}`, async () => {
    const task = new TestContext(0, { signals: { stop: 1, message: 2 } });
    const handler = async (ctx) => {
      await ctx.race([ctx.wait("message"), ctx.wait("stop")]);
      await ctx.submitWithAck("audit", 1);
      return ctx.continueWith(1);
    };
    await task.run(workflow("chat", handler), { replay });
    const recorded = task.steps.filter(({ attempt }) => attempt).map(({ tag, name }) => `${tag} ${name}`);
    assert.deepEqual(recorded.slice(-3), ["unwait message", "submit submit_with_ack", "continue continue"]);
    assert.deepEqual(
      task.successor.steps.map(({ name }) => name),
      ["message"],
    );
  });
}

test("a deploy that adds `shouldContinue` replays all recorded rounds first", async () => {
  const task = new TestContext(0);
  for (const number of range(60)) task.sendSignal("message", number);
  const endless = async (ctx) => {
    for (;;) await ctx.wait("message");
  };
  await assert.rejects(task.run(workflow("chat", endless)), { name: "Parked" });
  task.sendSignal("message", 60);
  const handler = looping((ctx) => ctx.wait("message"));
  await task.run(workflow("chat", handler));
  assert.equal(task.successor.data, 61);
});

test("a handler that continues before its recorded calls is held", async () => {
  const task = new TestContext(0);
  await assert.rejects(task.run(workflow("chat", (ctx) => ctx.wait("message"))), { name: "Parked" });
  await assert.rejects(task.run(workflow("chat", (ctx) => ctx.continueWith(1))), { name: "Held" });
  assert.equal(task.successor, undefined);
});

const session = (wait) =>
  workflow("chat", async (ctx) => {
    const seen = [];
    for (;;) {
      const message = await wait(ctx);
      if (message === "end") return seen;
      seen.push(await ctx.step("apply", () => message));
    }
  });

/** Begins a session, changes its wait, and accepts a hold for each of the reasons. */
async function accepting(wait, reasons) {
  const task = new TestContext();
  for (const message of [0, 1]) task.sendSignal("message", message);
  await assert.rejects(task.run(session((ctx) => ctx.wait("message"))), { name: "Parked" });
  for (const message of [2, "end"]) task.sendSignal("message", message);
  for (const reason of reasons) {
    const held = await task.run(session(wait)).catch((error) => error);
    assert.match(held.reason, reason);
    task.accept(held.reason);
  }
  return task;
}

test("a changed wait for the same signal stays held until it is patched", async () => {
  const changed = async (ctx) => (await ctx.waitAny(["message", "stop"])).value;
  const task = await accepting(changed, [/has not reached/, /accepting has no effect/, /accepting has no effect/]);
  const patched = async (ctx) => ((await ctx.patched("stop")) ? changed(ctx) : ctx.wait("message"));
  assert.deepEqual(await task.run(session(patched)), [0, 1, 2]);
});

test("a new wait for another signal needs a second acceptance", async () => {
  const added = async (ctx) => {
    await ctx.wait("consent", { timeout: 1, default: null });
    return ctx.wait("message");
  };
  const task = await accepting(added, [/has not reached/, /new signal in `consent`, and may lose it/]);
  assert.deepEqual(await task.run(session(added)), [0, 1, 2]);
});

test("only a workflow's successor is held for unfit data, until a rollback or an acceptance", async () => {
  const successor = async () => {
    const task = new TestContext(0);
    await task.run(workflow("chat", (ctx) => ctx.continueWith(17)));
    return task.successor;
  };
  const options = { dataType: () => assert.fail("no language") };
  const changed = workflow("chat", options, ignore);
  const reason = "would fail with InvalidPayload, because the data from its previous task no longer fits its type";
  const rolledBack = await successor();
  const accepted = await successor();
  for (const task of [rolledBack, accepted]) await assert.rejects(task.run(changed), { name: "Held", reason });
  assert.equal(await rolledBack.run(workflow("chat", (ctx) => ctx.data)), 17);
  accepted.accept(reason);
  for (const task of [accepted, new TestContext(0)])
    await assert.rejects(task.run(changed), { name: "InvalidPayload" });
  await assert.rejects((await successor()).run(worker("chat", options, ignore)), { name: "InvalidPayload" });
});

test("a last call needs no `await`, and deferred tasks wait for the end of the chain", async () => {
  const task = new TestContext(0, { taskName: "ann" });
  await task.run(async (ctx) => {
    await ctx.defer("cleanup", "cleanups");
    void ctx.continueWith(ctx.taskName);
  });
  assert.deepEqual([task.successor.data, task.submitted], ["ann", []]);
  assert.equal(await task.successor.run((ctx) => ctx.taskName), "ann");
  assert.equal(task.successor.submitted[0].topic, "cleanups");
});

test("a successor has the clock, the later signals and the ids of the earlier ones", async () => {
  const chat = workflow("chat", async (ctx) => ctx.continueWith([...ctx.data, await ctx.wait("message")]));
  const task = new TestContext([]);
  for (const [index, id] of ["a", "a", "b"].entries()) task.sendSignal("message", id, { id, after: index + 1 });
  await task.run(chat);
  await task.successor.run(chat);
  const { data, elapsed } = task.successor.successor;
  assert.deepEqual([data, elapsed], [["a", "b"], 3]);
});

test("a handler that is called directly has a successor too", async () => {
  const task = new TestContext(1);
  await worker("chat", (ctx) => ctx.continueWith(ctx.data + 1))(task);
  assert.equal(task.successor.data, 2);
});

test("a misuse fails the task without a successor, even if the handler does not see the error", async () => {
  const afterwards = (rest) => (ctx) => ctx.continueWith(1).then(() => rest(ctx));
  const dataType = (data) => (data < 0 ? assert.fail("negative") : data);
  for (const [handler, error] of [
    [afterwards((ctx) => ctx.wait("message").catch(ignore)), /goes on after `continueWith`/],
    [afterwards((ctx) => void ctx.continueWith(2)), /goes on after `continueWith`/],
    [afterwards((ctx) => ctx.park("approve?")), /goes on after `continueWith`/],
    [afterwards(() => "result"), /returns a value/],
    [afterwards(() => assert.fail("own error")), /own error/],
    [(ctx) => void ctx.continueWith({ toJSON: () => assert.fail("no JSON") }), /no JSON/],
    [(ctx) => void ctx.continueWith(-1), /does not take this data/],
    [(ctx) => ctx.step("answer", () => void ctx.continueWith(1)), /inside step "answer"/],
    [(ctx) => ctx.race([() => ctx.continueWith(1)]), /inside a race/],
    [(ctx) => void [ctx.wait("stop"), ctx.continueWith(1)], /another branch is in wait "stop"/],
    [(ctx) => Promise.all([ctx.shouldContinue(), ctx.shouldContinue()]), /at the same time/],
  ]) {
    const task = new TestContext(0);
    await assert.rejects(task.run(workflow("chat", { dataType }, handler)), error);
    assert.equal(task.successor, undefined);
  }
});

test("a wait that the handler has left behind takes no signal", async () => {
  const task = new TestContext(0, { signals: { first: 1, second: 2 } });
  await task.run((ctx) => Promise.race([ctx.wait("first"), ctx.wait("second")]));
  assert.deepEqual(
    entriesOf(task, "unwait").map(({ name }) => name),
    ["second"],
  );
});

test("a join follows a child's successors", async () => {
  const count = worker("counts", (ctx) => (ctx.data < 3 ? ctx.continueWith(ctx.data + 1) : ctx.data));
  const task = new TestContext(null, { workers: [count] });
  assert.equal(await task.run(async (ctx) => ctx.join(await ctx.spawn("count", count, 0))), 3);
});

test("only a submit takes a name", async () => {
  const options = { taskName: "ann" };
  for (const call of [
    (ctx) => ctx.spawn("child", "jobs", 1, options),
    (ctx) => ctx.spawnMany("children", "jobs", [1], options),
    (ctx) => ctx.defer("cleanup", "jobs", 1, options),
    (ctx) => ctx.submitWithAck("jobs", 1, options),
    (ctx) => ctx.request("jobs", 1, options),
  ]) {
    await assert.rejects(new TestContext().run(call), /only `submit` takes a `taskName`/);
  }
  const task = new TestContext();
  await task.run((ctx) => ctx.submit("jobs", 1, options));
  assert.deepEqual(task.submitted, [{ topic: "jobs", data: 1, options }]);
});

test("a log is nearly full from 80 % of either limit, and again at each further 5 %", () => {
  const usage = new LogUsage();
  const levelAfter = (signals, bytes) => {
    for (let count = 0; count < signals; count++) usage.addSignal(undefined);
    usage.addRecorded(0, { text: "x".repeat(bytes) });
    return usage.warningLevel;
  };
  const levels = [
    levelAfter(7_998, 0),
    levelAfter(0, 0),
    levelAfter(498, 0),
    levelAfter(0, 0),
    levelAfter(0, 58 << 20),
  ];
  assert.deepEqual(levels, [0, 80, 80, 85, 90]);
});

test("a successor's data can be as large as a message", async () => {
  const growing = (size) => workflow("chat", (ctx) => ctx.continueWith("x".repeat(size)));
  const task = new TestContext("");
  await task.run(growing(4_000_000));
  assert.equal(task.successor.data.length, 4_000_000);
  await assert.rejects(new TestContext("").run(growing(4_200_000)), { type: "StepTooLarge" });
});
