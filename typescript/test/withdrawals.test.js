// `withdrawDeferred` in replays, deploys and successors. The shared scenarios cover the broker and the deploy check.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { PermanentError, workflow } from "danube-tasks";
import { Held, Parked, TestContext } from "danube-tasks/testing";
import { Deferrals } from "./node_modules/danube-tasks/dist/steps/deferrals.js";
import { connect, sharedBroker, until, untilState } from "./support.js";

const broker = await sharedBroker();
const note = () => null;
const other = (ctx) => ctx.step("other", note);
const strict = (euros) => (ctx) => ctx.step("pay", note, { args: [euros], strict: true });
const defer =
  (data, name = "refund") =>
  (ctx) =>
    ctx.defer(name, "refunds", data);
const withdraw = (ctx) => ctx.withdrawDeferred("refund");
const published = (task) => task.submitted.map(({ data }) => data);

/** Returns a workflow that makes these calls, and waits for each text. */
function making(...calls) {
  return workflow("orders", async (ctx) => {
    for (const call of calls) await (typeof call === "string" ? ctx.wait(call) : call(ctx));
  });
}

/** Returns the reason if the task is held. */
async function deploy(task, ...calls) {
  try {
    await task.run(making(...calls));
  } catch (error) {
    if (!(error instanceof Parked)) throw error;
    if (error instanceof Held) return error.reason;
  }
  return undefined;
}

async function waitingAfter(...calls) {
  const task = new TestContext();
  assert.equal(await deploy(task, ...calls, "go"), undefined);
  task.sendSignal("go");
  return task;
}

// A hold first waits for late branches.
describe("withdrawals", { concurrency: true }, () => {
  test("it withdraws each earlier use of the name", async () => {
    const task = new TestContext();
    const fail = () => Promise.reject(new PermanentError("no stock"));
    const fulfil = making(defer(1), defer(2), defer(3, "refunds"), withdraw, defer(4), fail);
    await assert.rejects(task.run(fulfil, { replay: true }), PermanentError);
    assert.deepEqual(published(task), [3, 4]);
  });

  test("a successor withdraws what it has inherited", async () => {
    const first = new TestContext();
    await deploy(first, defer(1), defer(2, "release"), (ctx) => ctx.continueWith(null));
    await deploy(first.successor, withdraw, defer(3), (ctx) => ctx.continueWith(null));
    await deploy(first.successor.successor);
    assert.deepEqual(published(first.successor.successor), [2, 3]);
  });

  test("an added call is held, and then spares later tasks", async () => {
    const task = await waitingAfter(defer(1), other, defer(2));
    const changed = [defer(1), withdraw, other, defer(2), "go"];
    const reason = "would withdraw `refund`, but has not reached its recorded `other`";
    assert.equal(await deploy(task, ...changed), reason);
    task.accept(reason);
    assert.equal(await deploy(task, ...changed), undefined);
    assert.deepEqual(published(task), [2]);
  });

  test("a removed call stays in effect", async () => {
    const task = await waitingAfter(defer(1), withdraw);
    const reason = "would run `other`, but has not reached its recorded withdraw `refund`";
    assert.equal(await deploy(task, defer(1), other), reason);
    assert.equal(await deploy(task, defer(1), "go", defer(2)), undefined);
    assert.deepEqual(published(task), [2]);
  });

  test("a call does not take the entry of a removed one", async () => {
    const task = await waitingAfter(defer(1), withdraw, defer(2));
    assert.equal(await deploy(task, defer(1), defer(2), "go", withdraw, "end"), undefined);
    task.sendSignal("end");
    assert.equal(await deploy(task, defer(1), defer(2), "go", withdraw, "end"), undefined);
    assert.deepEqual(published(task), []);
  });

  test("it withdraws a task whose defer was removed", async () => {
    const task = await waitingAfter(defer(1));
    assert.equal(await deploy(task, "go", withdraw), undefined);
    assert.deepEqual(published(task), []);
  });

  test("a task that is held withdraws nothing", async () => {
    const task = await waitingAfter(defer(1), strict(12));
    const reason = "would withdraw `refund`, but has not reached its recorded `pay`";
    assert.equal(await deploy(task, defer(1), "go", withdraw), reason);
    assert.match(await deploy(task, defer(1), strict(13), "go", withdraw), /with other arguments/);
    assert.equal(await deploy(task, defer(1), strict(12), "go"), undefined);
    assert.deepEqual(published(task), [1]);
  });

  test("a new task adds to no withdrawn one", () => {
    const deferrals = new Deferrals([{ tag: "void", name: "refund", fingerprint: "old", on: ["failed"] }]);
    assert.ok(deferrals.addsToInherited("refund", "new"));
    deferrals.add({ tag: "withdraw", name: "refund", withdraws: ["refund"] });
    assert.ok(!deferrals.addsToInherited("refund", "new"));
  });
});

test("a worker warns once of a withdrawal that takes tasks with different data", async (t) => {
  const client = connect(t, broker);
  const ship = workflow("items", async (ctx) => {
    for (const item of ctx.data.items) await ctx.defer(ctx.data.name, "refunds", item);
    await ctx.withdrawDeferred(ctx.data.name);
  });
  await client.working(ship);
  const different = { name: "different", items: ["map", "paddle"] };
  for (const data of [{ name: "equal", items: ["map", "map"] }, different, different])
    await client.result(await client.submit(ship, data), { timeout: 60 });
  const warnings = client.logged.filter((line) => line.includes("withdraws"));
  assert.equal(warnings.length, 1);
  assert.match(warnings[0], /withdraws all 2 tasks named `different`, which have different data; give each its own/);
});

test("a worker warns of the task that an accepted rename leaves armed", async (t) => {
  const client = connect(t, broker);
  let name = "undo";
  const ship = workflow("renamed", async (ctx) => {
    await ctx.defer(name, "refunds", 1);
    await ctx.wait("shipped");
    await ctx.withdrawDeferred(name);
  });
  await client.working(ship);
  const task = await client.submit(ship);
  await untilState(client, task, "parked");
  name = "refund";
  await client.signal(task, "shipped");
  await until(async () => (await client.get(task)).heldSince);
  await broker.ctl("tasks", "accept", task);
  await client.result(task, { timeout: 60 });
  const warnings = client.logged.filter((line) => line.includes("stays armed"));
  assert.equal(warnings.length, 2);
  assert.match(warnings[0], /defers `refund`, and its recorded `undo` stays armed/);
  assert.match(warnings[1], /withdraws `refund`, but its code has skipped the deferred `undo`/);
});
