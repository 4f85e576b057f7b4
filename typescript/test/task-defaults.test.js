// What the calls on tasks do by default: whose result counts, when a request expires, and how far a call reaches.

import assert from "node:assert/strict";
import { test } from "node:test";
import { TimeoutError, worker, workflow } from "danube-tasks";
import { connect, puppet, range, sharedBroker, untilState } from "./support.js";

const broker = await sharedBroker();

test("a result or reply comes from the target, or from `workers` or the only subscription", async (t) => {
  const client = connect(t, broker);
  const signing = (subscription) => worker("signed", { subscription }, () => subscription);
  const outcomes = async (target, options) => [
    await client.result(await client.submit(target), options),
    await client.request(target, null, { timeout: 60, ...options }),
  ];
  await client.working(signing("audit"));
  assert.deepEqual(await outcomes("signed"), ["audit", "audit"]);
  const billing = signing("billing");
  await client.working(billing);
  await assert.rejects(client.result(await client.submit("signed")), /several subscriptions/);
  await assert.rejects(client.request("signed"), /several subscriptions/);
  assert.deepEqual(await outcomes("signed", { subscription: "billing" }), ["billing", "billing"]);
  await client.working(signing("workers"));
  assert.deepEqual(await outcomes("signed"), ["workers", "workers"]);
  assert.deepEqual(await outcomes(billing), ["billing", "billing"]);
});

test("a request that has not started expires at its deadline", async (t) => {
  const client = connect(t, broker);
  const { next } = await puppet(client, "busy", { concurrency: 1 });
  await client.submit("busy");
  const busy = await next();
  // On a slow machine, a request can time out before it is published.
  while (!(await client.tasks("busy", { key: "late" })).length)
    await assert.rejects(client.request("busy", null, { key: "late", timeout: 0.2 }), TimeoutError);
  await assert.rejects(client.result("busy@1", { timeout: 60 }), { type: "NotStartedInTime" });
  busy.finish();
});

test("a listing has all tasks", async (t) => {
  const client = connect(t, broker);
  const submitted = await Promise.all(range(150).map(() => client.submit("many")));
  assert.deepEqual(new Set((await client.tasks("many")).map(({ id }) => id)), new Set(submitted));
  assert.equal((await client.tasks("many", { limit: 100 })).length, 100);
});

test("the text of a name means its task", async (t) => {
  const client = connect(t, broker);
  for (const [taskName, topics] of Object.entries({ a: [], b: ["spelled"] })) {
    const task = await client.submit("spelled", null, { taskName });
    assert.equal((await client.tasks("", { root: `spelled@name:${taskName}` }))[0].id, task);
    await client.cancel(`spelled@name:${taskName}`, { topics });
    assert.equal((await client.get(task)).state, "cancelled");
  }
});

test("an incomplete cancellation goes on with the other topics, and then throws", async (t) => {
  const client = connect(t, broker);
  const tasks = [await client.submit("left", 1, { root: "run" }), await client.submit("right", 1, { root: "run" })];
  const error = { kind: "precondition", message: "some may go on", reason: "cancel_incomplete" };
  // The first search finds nothing, as in long queues.
  const hindered = async (url, init) => {
    if (/\/v1\/tasks\?(?!.*cursor)/.test(url)) return Response.json({ tasks: [], topics: [], gaps: ["cut short"] });
    const response = await fetch(url, init);
    return String(url).endsWith("left:cancel") ? Response.json({ error }, { status: 409 }) : response;
  };
  await assert.rejects(connect(t, broker, { fetch: hindered }).cancel("run"), error);
  for (const task of tasks) assert.equal((await client.get(task)).state, "cancelled");
});

test("a parent gets the outcome of the target or the only subscription", async (t) => {
  const client = connect(t, broker);
  const signing = (subscription) => worker("children", { subscription }, () => subscription);
  const billing = signing("billing");
  const parent = workflow("parents", async (ctx) =>
    ctx.join(await ctx.spawn("child", ctx.data ? billing : "children")),
  );
  const outcome = async (namesTarget) => client.result(await client.submit(parent, namesTarget), { timeout: 60 });
  await client.working(parent);
  await client.working(signing("audit"));
  assert.equal(await outcome(false), "audit");
  await client.working(billing);
  assert.equal(await outcome(true), "billing");
  await assert.rejects(outcome(false), /several subscriptions/);
});

test("the retries of a worker apply only to its own attempts", async (t) => {
  const client = connect(t, broker);
  const attempts = async (declared) => {
    const working = await client.working(worker("failing", declared, () => Promise.reject(new Error("bad"))));
    const task = await client.submit("failing");
    await untilState(client, task, "dead_lettered");
    await working.close();
    return (await client.get(task)).attempts;
  };
  assert.equal(await attempts({ retries: 1, backoff: "1ms" }), 2);
  assert.deepEqual([await attempts({ retries: 0 }), await attempts({ retries: 3 }), await attempts({})], [1, 4, 2]);
});

test("the other workers go on when a subscription is deleted", async (t) => {
  const client = connect(t, broker);
  const signing = (subscription) => worker("shop", { subscription }, () => subscription);
  const unsubscribe = (name) => broker.ctl("topics", "unsubscribe", "shop", "-s", name, "--yes");
  await (await client.working(signing("mailer"))).close();
  await unsubscribe("mailer");
  const working = await client.working(["mailer", "audit", "billing"].map(signing));
  for (const subscription of ["audit", "billing"]) {
    assert.equal(await client.result(await client.submit("shop"), { subscription, timeout: 60 }), subscription);
    await unsubscribe(subscription);
  }
  await assert.rejects(working.ended, { reason: "subscription_deleted", message: /`billing`.*was deleted/ });
});
