// Tasks and workers on a healthy broker.

import assert from "node:assert/strict";
import { test } from "node:test";
import { LeaseLost, NoResponder, PermanentError, Refused, ResponderLost, TimeoutError, worker } from "danube-tasks";
import { TestContext } from "danube-tasks/testing";
import { connect, puppet, range, sharedBroker, TLS_DIR, until, untilState } from "./support.js";

const broker = await sharedBroker();
const perform = async (client, ...task) => client.result(await client.submit(...task), { timeout: 60 });

test("submits keep their order, and submits, settlements and result waits are batched", async (t) => {
  const calls = [];
  const count = (route) => calls.filter((url) => url.endsWith(route)).length;
  const client = connect(t, broker, { fetch: (url, init) => calls.push(url) && fetch(url, init) });
  const ids = await Promise.all(range(1500).map((number) => client.submit("many", number)));
  assert.deepEqual(
    ids,
    range(1500).map((number) => `/default/many@${number}`),
  );
  await client.working(worker("many", { concurrency: 100 }, (ctx) => ctx.data));
  assert.deepEqual(await Promise.all(ids.map((id) => client.result(id))), range(1500));
  for (const route of [":batch", "/settle", ":results"]) assert.ok(count(route) < 150, `${route}: ${count(route)}`);
});

test("a task that does not start in time is discarded", async (t) => {
  const client = connect(t, broker);
  const late = (expires) => assert.rejects(perform(client, "unattended", 1, { expires }), /NotStartedInTime/);
  await Promise.all([0.05, "50ms", new Date(0), "2020-03-01"].map(late));
  await assert.rejects(client.submit("unattended", 1, { expires: "soon" }), RangeError);
});

test("a discarded task that may have succeeded has an expired result, and any other has failed", async (t) => {
  const discarded = (type) => {
    const task = { id: "/default/jobs@0", state: "discarded", detail: "why", error: { type, message: "why" } };
    return connect(t, broker, { fetch: async () => Response.json({ tasks: [task], unknown: [] }) }).result(task.id);
  };
  for (const type of ["Forgotten", "Lost", "QueueDeleted"])
    await assert.rejects(discarded(type), { name: "ResultExpired", message: /; why$/ });
  await assert.rejects(discarded("Purged"), { name: "TaskFailed" });
});

test("the result of a task whose queue was deleted has expired", async (t) => {
  const client = connect(t, broker);
  const task = await client.submit("deleted");
  await broker.ctl("topics", "delete", "deleted", "--yes");
  await assert.rejects(client.result(task, { timeout: 60 }), { name: "ResultExpired", message: /queue was deleted/ });
});

test("a refused task does not affect the others of its batch", async (t) => {
  const client = connect(t, broker);
  const tasks = [[1], [2, { priority: "soon" }], [3, { key: "\ud800" }], [new Uint8Array(5 << 20)], [5]];
  const outcomes = await Promise.allSettled(tasks.map((task) => client.submit("mixed", ...task)));
  assert.deepEqual(
    outcomes.map(({ value, reason }) => value ?? reason.name),
    ["/default/mixed@0", "Refused", "TypeError", "Refused", "/default/mixed@1"],
  );
});

test("a retry gets the checkpoint, and the history has the error", async (t) => {
  const client = connect(t, broker);
  class NoPaper extends Error {}
  await client.working(
    worker("retried", { retries: 1, backoff: "1ms" }, async (ctx) => {
      if (ctx.checkpoint && ctx.data) return ctx.checkpoint;
      await ctx.progress("half", { checkpoint: { page: 7 } });
      throw new NoPaper("tray 2");
    }),
  );
  assert.deepEqual(await perform(client, "retried", true), { page: 7 });
  const { history, result } = await client.get("retried@0");
  assert.deepEqual([result, history.map(({ error }) => error?.type)], [{ page: 7 }, ["NoPaper", undefined]]);
  await assert.rejects(perform(client, "retried", false), {
    name: "TaskFailed",
    state: "dead_lettered",
    traceback: /tasks.test.js/,
  });
  const keyed = await client.submit("keyed", 1, { key: "tenant-7" });
  await client.submit("keyed", 2, { key: "tenant-8" });
  const [found, ...others] = await client.tasks("keyed", { key: "tenant-7" });
  assert.deepEqual([found.id, others], [keyed, []]);
  const failed = await client.tasks("retried", { state: "failed" });
  assert.deepEqual(
    failed.map(({ id, attempts, error }) => [id, attempts, error.message]),
    [["/default/retried@1", 2, "tray 2"]],
  );
});

test("permanent errors and invalid data are not retried", async (t) => {
  const client = connect(t, broker);
  const options = { retries: 5, backoff: "1h", dataType: (data) => data.trim() };
  await client.working(worker("permanent", options, (ctx) => Promise.reject(new PermanentError(ctx.data))));
  await assert.rejects(perform(client, "permanent", " no "), { message: /PermanentError: no$/ });
  await assert.rejects(perform(client, "permanent", 5), { type: "InvalidPayload" });
});

test("any thrown or returned value ends its attempt", async (t) => {
  const client = connect(t, broker);
  const cases = [
    [() => Promise.reject(), { state: "dead_lettered" }],
    [() => Promise.reject("\ud800"), { message: /\ufffd/ }],
    [() => Promise.reject({ code: 1n }), { message: /cannot be converted/ }],
    [(ctx) => ctx.park("long", { timeout: "9999999w" }), { type: "Refused" }],
    [() => Promise.reject({ message: { code: 7 } }), { message: /"code":7/ }],
    [() => Promise.reject(new AggregateError([new Error("a"), "b"])), { message: /AggregateError: a; b$/ }],
    [() => new Response("unread"), { state: "done", message: /cannot hold this Response/ }],
    [() => ({ rows: [1].values() }), { state: "done", type: "TypeError" }],
    [() => new Date(NaN), { state: "done", message: /invalid date/ }],
    [() => 1n, { state: "done", type: "TypeError" }],
    [() => "é".repeat(1 << 19), { state: "done", type: "ResultTooLarge" }],
  ];
  const ids = await Promise.all(cases.map((_, index) => client.submit("odd", index)));
  await client.working(worker("odd", { retries: 0, concurrency: 10 }, (ctx) => cases[ctx.data][0](ctx)));
  for (const [index, id] of ids.entries()) await assert.rejects(client.result(id, { timeout: 60 }), cases[index][1]);
});

test("a timeout aborts the signal and frees the slot of a handler that hangs", async (t) => {
  const client = connect(t, broker);
  const signals = [];
  const handler = (ctx) => (ctx.data ? "next" : new Promise(() => signals.push(ctx.signal)));
  await client.working(worker("slow", { timeout: "50ms", retries: 0 }, handler));
  await assert.rejects(perform(client, "slow"), { name: "TaskFailed", type: "TimeoutError" });
  assert.ok(signals[0].reason instanceof TimeoutError);
  assert.equal(await perform(client, "slow", true), "next");
});

test("a wait for a result ends at its timeout, its signal or the client's close", async (t) => {
  const client = connect(t, broker);
  const task = await client.submit("unworked", null, { delay: "1h" });
  for (const timeout of [0, "50ms"]) await assert.rejects(client.result(task, { timeout }), TimeoutError);
  for (const timeout of [0, 60]) await assert.rejects(client.result("unworked@9", { timeout }), Refused);
  await assert.rejects(client.result(task, { signal: AbortSignal.abort() }), { name: "AbortError" });
  await Promise.all([assert.rejects(client.result(task, { timeout: "52w" }), /closed/), client.close()]);
  assert.equal((await client.get(task)).id, task);
});

test("a parked task takes one answer, even if its handler catches everything", async (t) => {
  const client = connect(t, broker);
  await client.working(
    worker("parking", (ctx) =>
      ctx.resumed
        ? [ctx.answer, ctx.checkpoint, ctx.attempt]
        : ctx.park("why", { checkpoint: 0 }).catch(() => "caught"),
    ),
  );
  await untilState(client, await client.submit("parking"), "parked");
  await client.resume("parking@0", "yes");
  await assert.rejects(client.resume("parking@0", "no"), Refused);
  assert.deepEqual(await client.result("parking@0"), ["yes", 0, 1]);
});

test("a yes-or-no question is answered with a boolean, and its events say by whom", async (t) => {
  const caller = TLS_DIR ? "user:bootstrap-admin" : "127.0.0.1";
  const client = connect(t, broker);
  await client.working(
    worker("refunds", (ctx) => (ctx.resumed ? { answer: ctx.answer } : ctx.park("pay?", { yesOrNo: true }))),
  );
  const task = await client.submit("refunds");
  await untilState(client, task, "parked");
  assert.equal((await client.get(task)).yesOrNo, true);
  await assert.rejects(client.resume(task, "perhaps"), Refused);
  await client.resume(task, "no");
  assert.deepEqual(await client.result(task), { answer: false });
  const { events } = await client.get(task);
  assert.deepEqual(
    events.map(({ kind, principal, detail }) => [kind, principal, detail]),
    [
      ["parked", caller, "pay?"],
      ["answered", caller, "no"],
    ],
  );
  assert.ok(events[0].worker && events[0].started <= events[0].at);
});

test("cancelling a task aborts its tree on all topics of a pattern", async (t) => {
  const client = connect(t, broker);
  const { next } = await puppet(client, "/default/tree/*", { concurrency: 2 });
  await client.submit("/default/tree/a");
  const parent = await next();
  await parent.submit("/default/tree/b");
  const child = await next();
  assert.equal((await client.get(child.id)).parent, parent.id);
  assert.equal(await client.cancel("default/tree/a@0", { reason: "enough" }), 2);
  await until(() => parent.cancelled && child.cancelled);
  await assert.rejects(child.progress("late"), LeaseLost);
  await assert.rejects(client.result(child.id), { state: "cancelled" });
  await assert.rejects(client.cancel("unknown"), Refused);
});

test("cancelling a subtask cancels its descendants, and a duplicate names its original", async (t) => {
  const client = connect(t, broker);
  const { next } = await puppet(client, "family", { concurrency: 5 });
  await client.submit("family", null, { dedup: "once" });
  const duplicate = await client.submit("family", null, { dedup: "once" });
  const line = [await next()];
  for (const index of range(3)) {
    const lineage = Object.entries(line[index].attributes).filter(([name]) => /parent|ancestors/.test(name));
    await line[index].submit("family", null, { attributes: Object.fromEntries(lineage) });
    line.push(await next());
  }
  await line[0].submit("family");
  const sibling = await next();
  const ids = line.map(({ id }) => id);
  assert.equal(line[3].attributes["x-danube-ancestors"], ids.slice(0, 3).reverse().join(" "));
  assert.equal(await client.cancel(ids[1]), 3);
  await assert.rejects(client.result(await line[3].submit("family-late"), { timeout: 60 }), { state: "cancelled" });
  for (const id of [ids[0], sibling.id]) assert.equal((await client.get(id)).state, "running");
  await assert.rejects(client.result(duplicate, { timeout: 60 }), { state: "duplicate", duplicateOf: ids[0] });
  assert.equal((await client.get(duplicate)).duplicateOf, ids[0]);
});

test("the list of ancestors does not make a subtask too large", async (t) => {
  const client = connect(t, broker);
  await broker.ctl("topics", "create", "chain", "--intent", "task_queue");
  await broker.ctl("topics", "configure", "chain", "--limit", "max_message_size=400");
  await client.working(worker("chain", { retries: 0 }, (ctx) => ctx.data && ctx.submit("chain", ctx.data - 1)));
  let task = await client.submit("chain", 25);
  while (task) task = await client.result(task, { timeout: 60 });
  assert.equal(await client.result("/default/chain@25", { timeout: 60 }), 0);
});

test("a worker serves all partitions with its retry policy", async (t) => {
  const client = connect(t, broker);
  await broker.ctl("topics", "create", "wide", "--intent", "task_queue", "--partitions", "3");
  await client.working(worker("wide", { retries: 0 }, () => assert.fail()));
  for (const key of "abcdef") {
    const task = await client.submit("wide", null, { key });
    await assert.rejects(client.result(task), { type: "AssertionError" });
    assert.equal((await client.get(task)).attempts, 1);
  }
});

test("a request returns its reply, or says why there is none", async (t) => {
  const client = connect(t, broker);
  await assert.rejects(client.request("calls"), NoResponder);
  const { next } = await puppet(client, "calls", { storeResult: false });
  const call = async (act) => (await Promise.all([client.request("calls"), next().then(act)]))[0];
  assert.equal(await call((ctx) => ctx.finish(3)), 3);
  await assert.rejects(
    call((ctx) => ctx.finish(Promise.reject(new RangeError("no")))),
    { name: "RequestFailed", message: /RangeError: no/ },
  );
  // The reply is sent before the ack.
  await untilState(client, "calls@1", "done");
  await assert.rejects(
    call((ctx) => client.cancel(ctx.id)),
    ResponderLost,
  );
  const task = await client.submit("calls");
  (await next()).finish("not stored");
  assert.equal(await client.result(task), null);
  await assert.rejects(client.request("calls", null, { timeout: "50ms" }), TimeoutError);
});

test("a schedule creates its queue, fires, and can be removed", async (t) => {
  const client = connect(t, broker);
  await client.schedule("ticks", "often", { n: 1 }, { every: 1, priority: "high" });
  const ctx = await (await puppet(client, "ticks")).next();
  assert.deepEqual([ctx.data, ctx.attributes["x-danube-priority"]], [{ n: 1 }, "high"]);
  await client.unschedule("ticks", "often");
  assert.deepEqual(await (await fetch(`${broker.url}/v1/topics/default/ticks:schedules`)).json(), { schedules: [] });
  for (const options of [{}, { cron: "never" }, { every: 1, delay: 1 }])
    await assert.rejects(client.schedule("ticks", "bad", null, options), Refused);
});

test("a closing worker finishes what it can, and returns the rest without using an attempt", async (t) => {
  const client = connect(t, broker);
  await Promise.all(range(3).map(() => client.submit("closing")));
  const { working, next, started } = await puppet(client, "closing", { concurrency: 2 }, "1h");
  const [first, second] = [await next(), await next()];
  const closed = working.close();
  first.finish("in time");
  assert.equal(await client.result(first.id), "in time");
  await Promise.all([working.interrupt(), closed]);
  assert.deepEqual([second.cancelled, started], [true, []]);
  const again = await (await puppet(client, "closing")).next();
  assert.deepEqual([again.id, again.attempt], [second.id, 1]);
});

test("serve ends with its signal, or with the refusal of a worker", async (t) => {
  const client = connect(t, broker);
  const stop = new AbortController();
  const task = await client.submit("served");
  await client.serve(
    worker("served", () => stop.abort()),
    { signal: stop.signal },
  );
  assert.equal(await client.result(task, { timeout: 0 }), null);
  await assert.rejects(client.serve([worker("served", String), worker("bad name", String)]), Refused);
});

test("a new queue wakes the waiting pull of a pattern", async (t) => {
  const pulls = [];
  const recording = (url, init) => {
    if (url.endsWith(":pull")) pulls.push(init);
    return fetch(url, init);
  };
  const client = connect(t, broker, { fetch: recording });
  const { next } = await puppet(client, "/default/late/*");
  await until(() => pulls.length === 2);
  assert.equal(await client.submit("/default/late/a"), (await next()).id);
  assert.equal(pulls.length, 2);
});

test("an error inside a result keeps its message", async (t) => {
  const client = connect(t, broker);
  await client.working(worker("settled", () => Promise.allSettled([Promise.reject(new RangeError("no"))])));
  assert.deepEqual((await perform(client, "settled"))[0].reason, { name: "RangeError", message: "no" });
});

test("a handler that blocks the event loop is acknowledged before the next one starts", async (t) => {
  const steps = [];
  const recording = (url, init) => {
    if (init.body?.includes('"ack"')) steps.push("ack");
    return fetch(url, init);
  };
  const client = connect(t, broker, { fetch: recording });
  const ids = await Promise.all(range(3).map(() => client.submit("blocking")));
  await client.working(
    worker("blocking", { concurrency: 3 }, () => {
      steps.push("run");
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 150);
    }),
  );
  await Promise.all(ids.map((id) => client.result(id)));
  assert.match(steps.join(" "), /^(run( ack)+ ?){3}$/);
});

test("a retry has its task's key and checkpoint, and gives its result", async (t) => {
  const client = connect(t, broker);
  await client.working(
    worker("retried", async (ctx) => {
      if (ctx.checkpoint !== undefined) return [ctx.checkpoint, ctx.idempotencyKey];
      await ctx.progress("charged", { checkpoint: { key: ctx.idempotencyKey } });
      throw new PermanentError("no paper");
    }),
  );
  const task = await client.submit("retried");
  await untilState(client, task, "dead_lettered");
  await broker.ctl("tasks", "retry", task);
  const [first, key] = await client.result(task, { timeout: 60 });
  assert.match(key, /^[0-9a-f]{32}$/);
  assert.deepEqual(first, { key });
  const { retriedAs } = await client.get(task);
  assert.equal((await client.get(retriedAs)).retryOf, task);
  assert.equal(new TestContext(null, { idempotencyKey: key }).idempotencyKey, key);
});

test("get warns of a state that the broker doubts", async (t) => {
  const task = await connect(t, broker).submit("doubted");
  const withGap = async (url, init) => {
    const response = await fetch(url, init);
    return Response.json({ ...(await response.json()), gaps: ["it may have failed over"] });
  };
  const warnings = [];
  const logger = { info: () => {}, warn: (text) => warnings.push(text), error: assert.fail };
  assert.equal((await connect(t, broker, { fetch: withGap, logger }).get(task)).state, "waiting");
  assert.match(warnings.join(), /it may have failed over/);
});

test("cancel reaches a task whose broker did not respond to the search", async (t) => {
  const client = connect(t, broker);
  const task = await client.submit("unfound");
  const withGap = async (url, init) => {
    if (!String(url).includes("/v1/tasks?")) return fetch(url, init);
    return Response.json({ tasks: [], topics: [], gaps: ["a broker did not respond"] });
  };
  const logger = { info: () => {}, warn: () => {}, error: assert.fail };
  await connect(t, broker, { fetch: withGap, logger }).cancel(task);
  assert.equal((await client.get(task)).state, "cancelled");
});
