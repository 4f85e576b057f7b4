// The requests behind steps and output, and the client's calls. The rules that Python shares are in interop/workers.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { aroundHandler, aroundSubmit, worker } from "danube-tasks";
import { OutputBuffer } from "./node_modules/danube-tasks/dist/steps/output-buffer.js";
import { connect, range, sharedBroker, until, untilState } from "./support.js";

const broker = await sharedBroker();
const json = (body, status = 200) => Response.json(body, { status });
const refusing = ({ receipt }, type) => json({ stale: [], refused: [{ receipt, type, message: "as a test" }] });

/** Returns a client that lists its requests with entries in `settled`. `answer` may respond in place of the broker. */
function observed(t, answer = () => undefined) {
  const settled = [];
  const observe = async (url, init) => {
    const body = url.endsWith("/v1/settle") ? JSON.parse(init.body) : {};
    if (body.record || body.emit) settled.push(body);
    return (await answer(body, url, init)) ?? fetch(url, init);
  };
  return Object.assign(connect(t, broker, { fetch: observe, bigints: true }), { settled });
}

async function start(client, topic, handler, options = {}) {
  await client.working(worker(topic, { lease: "2 min", ...options }, handler), { grace: 0 });
  return client.submit(topic);
}

async function collect(events) {
  const all = [];
  for await (const event of events) all.push(event);
  return all;
}

test("a step is one request, which other tasks share, and a new task reads no log", async (t) => {
  const urls = [];
  const client = observed(t, (_, url) => void urls.push(url));
  const waiting = [];
  const together = () => new Promise((go) => waiting.push(go) === 3 && waiting.splice(0).forEach((each) => each(1)));
  const handler = async (ctx) => {
    for (let round = 0; round < 20; round++) await ctx.step("round", together);
  };
  const tasks = [await start(client, "shared", handler, { concurrency: 3 })];
  tasks.push(await client.submit("shared"), await client.submit("shared"));
  await Promise.all(tasks.map((task) => client.result(task)));
  // A stall repeats steps, possibly in other batches, and a renewal can delay one task's step.
  const steps = new Set(client.settled.flatMap(({ record }) => record.map((step) => JSON.stringify(step))));
  assert.deepEqual([steps.size, Math.max(...client.settled.map(({ record }) => record.length))], [60, 3]);
  assert.ok(!urls.some((url) => url.includes(":steps")));
});

test("chunks are combined, records are split, and a reader resumes after a broken connection", async (t) => {
  let reads = 0;
  const client = observed(t, async (_, url, init) => {
    if (!url.includes(":output") || reads++) return undefined;
    const text = await (await fetch(url, init)).text();
    // It ends within the first event that has chunks.
    return new Response(text.slice(0, text.indexOf('"chunks"')), { headers: { "content-type": "text/event-stream" } });
  });
  const chunks = [...range(1_000), 2n ** 64n, ...range(6).map(() => "é".repeat(100_000))];
  const task = await start(client, "tokens", async (ctx) => {
    for (const chunk of chunks) await ctx.emit(chunk);
  });
  await client.result(task);
  const events = await collect(client.output(task));
  assert.deepEqual(
    events.flatMap(({ data }) => data),
    chunks,
  );
  assert.match(events.map(({ kind }) => kind).join(" "), /^begin( chunks){6,9} end$/);
  assert.deepEqual(await collect(client.output(task, { after: events.at(-1).id })), []);
  assert.match(await (await fetch(await client.outputUrl(task))).text(), /event: end\ndata: {"state":"done"}/);
});

test("an aborted reader ends, and its task continues", async (t) => {
  const client = connect(t, broker);
  const task = await start(client, "aborted", (ctx) => ctx.emit("a").then(() => ctx.wait("go")));
  const reading = new AbortController();
  for await (const { kind } of client.output(task, { signal: reading.signal })) {
    if (kind === "chunks") setImmediate(() => reading.abort());
  }
  await client.signal(task, "go", Uint8Array.of(255), { id: "click" });
  assert.deepEqual(await client.result(task), Uint8Array.of(255));
  const [{ kind, id, value }] = await client.steps(task);
  assert.deepEqual([kind, id, value], ["signal", "click", Uint8Array.of(255)]);
});

test("a busy broker or a lost response delays a step, and refused output fails only the step that has emitted it", async (t) => {
  let sent = 0;
  const client = observed(t, async ({ record, emit }, url, init) => {
    if (emit) return refusing(emit[0], "OutputTooLarge");
    if (record && ++sent <= 4) return refusing(record[0], "Busy");
    if (record && sent === 5) await fetch(url, init).then(() => Promise.reject(new Error("lost")));
    return undefined;
  });
  const task = await start(client, "busy", async (ctx) => {
    const failed = await ctx.step("a", () => ctx.emit("dropped")).catch(({ name, type }) => `${name} ${type}`);
    return [failed, await ctx.step("b", () => ctx.emit("refused").catch(({ name }) => name))];
  });
  assert.deepEqual(await client.result(task), ["StepFailed OutputTooLarge", "OutputTooLarge"]);
  assert.deepEqual(
    client.logged.filter((line) => line.includes("cannot store")),
    [`task ${task} cannot store steps or output, retrying: as a test`],
  );
  assert.deepEqual(
    (await client.steps(task)).map(({ name }) => name),
    ["a", "b"],
  );
});

test("dropped output fails a handler that parks, but not one that has caught the error", async (t) => {
  const client = observed(t, ({ emit }) => emit && refusing(emit[0], "OutputTooLarge"));
  const parks = await start(client, "parks", (ctx) => ctx.emit("token").then(() => ctx.wait("go")));
  await assert.rejects(client.result(parks, { timeout: 60 }), { type: "OutputTooLarge" });
  const emitUntilRefused = (ctx) => until(() => ctx.emit("token").catch(({ name }) => name));
  assert.equal(await client.result(await start(client, "catches", emitUntilRefused)), "OutputTooLarge");
});

test("the buffer takes no record beyond the limit", () => {
  const buffer = new OutputBuffer();
  const taken = range(100_001).filter(() => buffer.add("main", "1", undefined) && buffer.take(() => true));
  assert.equal(taken.length, 100_000);
});

test("output waits in its buffer while the disk is full", async (t) => {
  const chunks = range(30).map((number) => String(number).padStart(100_000));
  const emittedAtRefusals = [];
  let emitted = 0;
  const client = observed(t, ({ emit }) => {
    if (!emit || emittedAtRefusals.length === 3) return undefined;
    emittedAtRefusals.push(emitted);
    return refusing(emit[0], "Busy");
  });
  const task = await start(client, "disk", async (ctx) => {
    for (; emitted < chunks.length; emitted++) await ctx.emit(chunks[emitted]);
  });
  const events = await collect(client.output(task));
  // One chunk is being sent, and the next eleven fill the buffer.
  assert.deepEqual([emittedAtRefusals.at(-1), events.at(-1).state], [11, "done"]);
  assert.ok(events.flatMap(({ data }) => data).join() === chunks.join());
});

test("a refusal fails only its own step, or the ack that carries it", async (t) => {
  const client = observed(t, ({ record }) => {
    const refused = record?.find(({ name }) => name === "full" || name === "submit_with_ack");
    return refused && refusing(refused, "StepLogFull");
  });
  const task = await start(client, "refused", async (ctx) => {
    const steps = await Promise.allSettled(["a", "full", "b"].map((name) => ctx.step(name, () => name)));
    await ctx.step("seen", () => steps.map(({ value, reason }) => value ?? reason.message));
    await ctx.submitWithAck("never");
  });
  await assert.rejects(client.result(task), { type: "StepRefused", message: /"submit_with_ack".*StepLogFull/ });
  const { value } = (await client.steps(task)).at(-1);
  assert.deepEqual(value, ["a", 'step "full" was refused: StepLogFull: as a test', "b"]);
});

test("an attempt whose log is in doubt fails, whatever its handler catches", async (t) => {
  let sent = 0;
  const expired = { error: { kind: "unauthenticated", message: "the token has expired" } };
  const client = observed(t, ({ record }) => (record && !sent++ ? json(expired, 401) : undefined));
  const handler = (ctx) => ctx.step("a", () => ctx.attempt).catch(() => "caught");
  assert.equal(await client.result(await start(client, "doubt", handler, { retries: 1, backoff: "1ms" })), 2);
});

test("a waiting branch continues while another one is running a step", async (t) => {
  const client = connect(t, broker);
  const task = await start(client, "beside", (ctx) => {
    const woken = ctx.sleep("nap", "1ms");
    return ctx.step("long", () => woken.then(() => "done"));
  });
  assert.equal(await client.result(task), "done");
});

test("middleware sees each child once, and a wait as `Parked`", async (t) => {
  const client = connect(t, broker);
  const seen = [];
  const children = aroundSubmit(({ topic, attributes }, next) => {
    if (topic === "/default/tagged") attributes.tag = String(seen.push("child"));
    return next();
  });
  const handlers = aroundHandler((_, next) => next().catch(({ name }) => seen.push(name)));
  t.after(() => [children, handlers].forEach((each) => each.remove()));
  const task = await start(client, "around", async (ctx) => ctx.join(await ctx.spawn("child", "tagged")));
  await untilState(client, task, "parked");
  await until(async () => (await client.steps(task)).some(({ kind }) => kind === "spawned"));
  await client.working(worker("tagged", (ctx) => ctx.attributes.tag));
  assert.deepEqual([await client.result(task), seen], ["1", ["child", "Parked"]]);
});

test("a wait that has lost a race does not park the task while a middleware runs", async (t) => {
  const client = connect(t, broker);
  const slow = aroundHandler((_, next) => next().then(() => sleep(100)));
  t.after(() => slow.remove());
  const task = await start(client, "race", (ctx) => Promise.race([ctx.wait("never"), ctx.step("a", () => 1)]));
  assert.equal(await client.result(task, { timeout: 60 }), 1);
});

test("a sleep that ends during a step wins in the first run and in a replay", async (t) => {
  const client = connect(t, broker);
  const winners = new Set();
  const task = await start(client, "deadline", async (ctx) => {
    const slow = () => until(async () => (await client.steps(ctx.id)).length).then(() => sleep(20));
    const calls = [ctx.step("slow", slow).then(() => "step"), ctx.sleep("nap", "1ms").then(() => "sleep")];
    winners.add(await Promise.race(calls));
    await ctx.wait("go");
  });
  await untilState(client, task, "parked");
  await client.signal(task, "go");
  await client.result(task);
  assert.deepEqual([...winners], ["sleep"]);
});

test("no step runs after a part of the log has expired", async (t) => {
  let reads = 0;
  const client = observed(t, (_, url) =>
    url.includes(":steps") && !reads++ ? json({ entries: [], len: 1, now: 0, is_expired: true }) : undefined,
  );
  const seen = [];
  const handler = async (ctx) => {
    await ctx.step("a", () => seen.push("ran")).catch(({ name }) => seen.push(name));
    if (ctx.attempt === 1) throw new Error("again");
    return ctx.step("b", () => ctx.attempt);
  };
  assert.equal(await client.result(await start(client, "expired", handler, { retries: 2, backoff: "1ms" })), 3);
  assert.deepEqual(seen, ["ran", "LeaseLost"]);
});
