// Events: subscription types, order, blame, patterns and automatic acks.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { test } from "node:test";
import { DanubeError, TimeoutError, worker, workflow } from "danube-tasks";
import { TestContext } from "danube-tasks/testing";
import { CLI, connect, launch, puppet, range, sharedBroker, until } from "./support.js";

const broker = await sharedBroker();
const topics = (...words) => broker.ctl("topics", ...words);
const policy = (topic, ...flags) => topics("set-failure-policy", topic, "-s", "s", ...flags);
const QUICK_RETRIES = ["--base-redelivery-delay-ms", "1", "--max-redelivery-delay-ms", "1"];

/** Creates a topic with the subscription `s`, and publishes the numbers below `count`. */
async function prepare(client, topic, { intent = "event_stream", type = "shared", count = 0, flags = [] } = {}) {
  await topics("create", topic, "--intent", intent);
  await topics("create-subscription", topic, "-s", "s", "--type", type, ...flags);
  await Promise.all(range(count).map((number) => client.publish(topic, number)));
}

async function take(messages, count) {
  const taken = [];
  while (taken.length < count) {
    const message = await messages.receive({ timeout: 60 });
    await message.ack();
    taken.push(message.data);
  }
  return taken;
}

const logs = (client, pattern) => until(() => client.logged.some((line) => pattern.test(line)));
const isKeyShared = async (topic) => /key_?shared/i.test(await topics("describe", topic));

test("bad options are refused before anything is sent", async (t) => {
  const client = connect(t, broker);
  for (const options of [
    { type: "ordered" },
    { keyFilters: ["a"] },
    { type: "keep", keyFilters: ["a"] },
    { start: -1 },
  ]) {
    assert.throws(() => worker("bad", options, () => 1), RangeError);
    await assert.rejects(client.subscribe("bad", "s", options), RangeError);
  }
  await assert.rejects(client.subscribe("bad", "s", { type: "key_shared", keyFilters: "eu-*" }), TypeError);
  await assert.rejects(client.subscribe("bad", "s", { autoAck: "yes" }), TypeError);
});

test("a consumer takes the stored type, and is refused with another", async (t) => {
  const client = connect(t, broker);
  await prepare(client, "typed", { type: "key_shared" });
  await (await client.subscribe("typed", "s", { type: "keep" })).close();
  for (const type of [undefined, "keep"])
    await (await puppet(client, "typed", { subscription: "s", type })).working.close();
  assert.ok(await isKeyShared("typed"));
  await (await client.subscribe("typed", "s")).close();
  await assert.rejects(client.subscribe("typed", "s", { type: "shared" }), /is key_shared, and the consumer asks/);
  assert.ok(await isKeyShared("typed"));
});

test("a worker must name its subscription, except on a task queue", async (t) => {
  const client = connect(t, broker);
  await prepare(client, "unnamed");
  for (const options of [{}, { type: "keep" }])
    await assert.rejects(puppet(client, "unnamed", options), /must name its subscription/);
  await puppet(client, "unnamed", { subscription: "workers" });
});

test("the delay of a nack exceeds the longest backoff", async (t) => {
  const client = connect(t, broker);
  await prepare(client, "limited", { count: 1 });
  await policy("limited", "--base-redelivery-delay-ms", "1", "--max-redelivery-delay-ms", "1");
  const messages = await client.subscribe("limited", "s");
  assert.ok(await (await messages.receive()).nack("rate limit", { delay: "1h" }));
  await assert.rejects(messages.receive({ timeout: 0.3 }), TimeoutError);
});

test("a task expires in the buffer of a loop", async (t) => {
  const client = connect(t, broker);
  await client.submit("texts", "first");
  const texts = await client.subscribe("texts", "workers");
  await (await texts.receive()).ack();
  const expiring = await client.submit("texts", "code", { expires: 0.5 });
  await client.submit("texts", "last", { expires: "1h" });
  await assert.rejects(client.result(expiring, { timeout: 60 }), /NotStartedInTime/);
  assert.equal((await texts.receive()).data, "last");
});

test("messages and contexts have their producer's fields", async (t) => {
  const client = connect(t, broker);
  await prepare(client, "fields");
  const endpoint = ["--endpoint", broker.grpcUrl, "--topic", "fields"];
  const words = ["produce", ...endpoint, "-m", "1", "--producer-name", "shop", "--key", "k"];
  if (process.env.TEST_TLS_DIR) words.push("--ca", process.env.DANUBE_CA, "--token", process.env.DANUBE_TOKEN);
  assert.equal((await launch(t, words, { program: process.env.DANUBE_BIN }).ended).code, 0);
  const message = await (await client.subscribe("fields", "s")).receive();
  const ctx = await (await puppet(client, "fields", { subscription: "workers", start: "earliest" })).next();
  const given = new TestContext(1, { key: "k", producerName: "shop", publishTime: message.publishTime });
  for (const { key, producerName, schemaVersion, publishTime } of [message, ctx, given])
    assert.deepEqual([key, producerName, schemaVersion, publishTime], ["k", "shop", undefined, message.publishTime]);
});

test("key filters divide a subscription between a loop and a worker", async (t) => {
  const client = connect(t, broker);
  await prepare(client, "regions", { type: "key_shared" });
  const europe = await client.subscribe("regions", "s", { type: "key_shared", keyFilters: ["eu-*"] });
  const america = await puppet(client, "regions", { subscription: "s", type: "key_shared", keyFilters: ["us-*"] });
  for (const key of ["us-1", "eu-1", "eu-2"]) await client.publish("regions", key, { key });
  assert.deepEqual((await take(europe, 2)).sort(), ["eu-1", "eu-2"]);
  assert.equal((await america.next()).key, "us-1");
});

test("an exclusive worker is alone, retries, and stores results in a queue that it creates", async (t) => {
  const client = connect(t, broker);
  const keys = [];
  const options = { type: "exclusive", retries: 1, backoff: 0.001 };
  const flaky = worker("solo", options, (ctx) => {
    keys.push(ctx.idempotencyKey);
    if (!ctx.isLastAttempt) throw new Error("not yet");
    return ctx.attempt;
  });
  await client.working(flaky);
  await assert.rejects(connect(t, broker).working(flaky), /xclusive/);
  assert.equal(await client.result(await client.submit("solo")), 2);
  assert.deepEqual([typeof keys[0], keys[1]], ["string", keys[0]]);
  assert.match(await topics("describe", "solo"), /task_queue/);
});

test("a standby worker takes over, and runs workflows", async (t) => {
  const client = connect(t, broker);
  const start = (name) =>
    client.working(
      workflow("standby", { type: "failover" }, async (ctx) => {
        await ctx.sleep("nap", 0.01);
        return ctx.step("name", () => name);
      }),
    );
  const first = await start("first");
  await start("second");
  const run = () => Promise.all(range(4).map(async () => client.result(await client.submit("standby"))));
  assert.deepEqual(await run(), Array(4).fill("first"));
  await first.close();
  assert.deepEqual(await run(), Array(4).fill("second"));
});

test("an attached worker with child processes fails only the event that kills them", async (t) => {
  const client = connect(t, broker);
  writeFileSync(
    "deadly.mjs",
    `import { worker } from "danube-tasks";
    export default worker("deadly", { type: "keep", retries: 1, backoff: 0.001 }, ({ data }) =>
      data === 3 ? process.kill(process.pid, "SIGKILL") : data);`,
  );
  const command = launch(t, [CLI, "worker", "deadly.mjs", "--url", broker.url, "--processes", "2"]);
  await command.prints("started on");
  const tasks = await Promise.all(range(8).map((number) => client.submit("deadly", number)));
  const results = await Promise.all(tasks.map((task) => client.result(task).catch(({ name }) => name)));
  assert.deepEqual(results, [0, 1, 2, "TaskFailed", 4, 5, 6, 7]);
  command.child.kill("SIGTERM");
  assert.equal((await command.ended).code, 0);
});

test("child processes do not weaken the order of the stored type", async (t) => {
  const client = connect(t, broker);
  await prepare(client, "pooled", { type: "exclusive", count: 4 });
  writeFileSync(
    "pooled.mjs",
    `import { setTimeout } from "node:timers/promises";
    import { worker } from "danube-tasks";
    export default worker("pooled", { subscription: "s" }, async ({ data, client }) => {
      await setTimeout(data % 2 ? 0 : 200);
      await client.publish("pooled-done", data);
    });`,
  );
  await prepare(client, "pooled-done");
  launch(t, [CLI, "worker", "pooled.mjs", "--url", broker.url, "--processes", "2"]);
  assert.deepEqual(await take(await client.subscribe("pooled-done", "s"), 4), range(4));
});

test("an attached worker keeps its task through a restart of the broker", async (t) => {
  const client = connect(t, broker);
  const { next } = await puppet(client, "kept", { type: "exclusive" });
  const task = await client.submit("kept");
  const ctx = await next();
  await broker.kill();
  await broker.start();
  await ctx.progress("still running");
  ctx.finish("done");
  assert.equal(await client.result(task), "done");
});

for (const type of [undefined, "exclusive"]) {
  test(`an ordered subscription refuses a workflow of the type ${type}`, async (t) => {
    const client = connect(t, broker);
    await prepare(client, `strict-${type}`, { type, flags: ["--ordered"] });
    await assert.rejects(
      client.working(workflow(`strict-${type}`, { subscription: "s", type }, () => 1)),
      /is ordered/,
    );
  });
}

for (const prefetch of [1, 100]) {
  test(`nothing follows a nack that blocks, with a prefetch of ${prefetch}`, async (t) => {
    const client = connect(t, broker);
    const topic = `ledger-${prefetch}`;
    await prepare(client, topic, { intent: "audit_log", type: "exclusive", count: 300 });
    await policy(topic, "--max-redelivery-count", "0");
    const messages = await client.subscribe(topic, "s", { type: "keep", prefetch });
    assert.deepEqual(await take(messages, 2), [0, 1]);
    await (await messages.receive()).nack("bad entry");
    await assert.rejects(messages.receive({ timeout: 0.3 }), TimeoutError);
    await broker.ctl("tasks", "retry", `${topic}@2`);
    assert.deepEqual(await take(messages, 298), range(300).slice(2));
  });
}

for (const [intent, type] of [
  ["audit_log", "shared"],
  ["event_stream", "exclusive"],
]) {
  test(`nothing overtakes a retry in a ${type} subscription of an ${intent}`, async (t) => {
    const client = connect(t, broker);
    const topic = `retried-${type}`;
    await prepare(client, topic, { intent, type, count: 5 });
    await policy(topic, ...QUICK_RETRIES);
    const messages = await client.subscribe(topic, "s", { type });
    assert.deepEqual(await take(messages, 1), [0]);
    await (await messages.receive()).nack("later");
    assert.deepEqual(await take(messages, 4), [1, 2, 3, 4]);
  });
}

test("a timed-out entry of an audit log is retried once its handler has stopped", async (t) => {
  const client = connect(t, broker);
  await prepare(client, "slow-ledger", { intent: "audit_log", count: 2 });
  const { promise: gate, resolve: open } = Promise.withResolvers();
  const written = [];
  const options = { subscription: "s", timeout: 0.2, retries: 1, backoff: 0.01 };
  const ledger = worker("slow-ledger", options, async (ctx) => {
    if (ctx.data === 0 && ctx.attempt === 1) await gate;
    written.push(ctx.data);
  });
  t.after(open);
  await client.working(ledger);
  await until(async () => /once its handler has stopped/.test(await topics("why", "slow-ledger")));
  open();
  await until(() => written.length === 3);
  assert.deepEqual(written, [0, 0, 1]);
});

test("a seek takes back what is buffered", async (t) => {
  let isRecalled = false;
  const watching = async (url, init) => {
    isRecalled ||= url.endsWith("/settle") && init.body.includes('"lease_ms":0');
    return fetch(url, init);
  };
  const client = connect(t, broker, { fetch: watching });
  await prepare(client, "skipped", { type: "exclusive", count: 300 });
  const messages = await client.subscribe("skipped", "s", { type: "keep" });
  await take(messages, 1);
  await topics("seek", "skipped", "-s", "s", "--to", "latest", "--yes");
  await until(() => isRecalled);
  await client.publish("skipped", "new");
  assert.deepEqual(await take(messages, 1), ["new"]);
});

test("a buffer that has expired is not passed on, and keeps its order", async (t) => {
  const client = connect(t, broker);
  await prepare(client, "stalled", { type: "exclusive", count: 300 });
  await policy("stalled", "--ack-timeout-ms", "1000", "--max-redelivery-count", "100", ...QUICK_RETRIES);
  const messages = await client.subscribe("stalled", "s", { type: "keep" });
  const seen = new Set(await take(messages, 1));
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1500);
  while (seen.size < 300) seen.add(...(await take(messages, 1)));
  assert.deepEqual([...seen], range(300));
});

for (const [name, failure] of Object.entries({
  crash: 'await sleep(150); process.kill(process.pid, "SIGKILL")',
  exception: 'throw new Error("bad event")',
})) {
  test(`only the event that causes a loop's ${name} becomes a dead letter`, async (t) => {
    const client = connect(t, broker);
    await prepare(client, name, { count: 40 });
    await policy(name, "--max-redelivery-count", "1", ...QUICK_RETRIES);
    const program = `import { setTimeout as sleep } from "node:timers/promises";
      import { Client } from "danube-tasks";
      const client = new Client(process.argv[1]);
      for await (const { data } of await client.subscribe("${name}", "s", { autoAck: true })) {
        if (data === 5) { ${failure}; }
        console.log("got", data, ".");
      }`;
    const dead = await client.subscribe(`${name}-dlq`, "s", { start: "earliest" });
    const letter = dead.receive();
    const run = () => launch(t, ["--input-type=module", "-e", program, broker.url]);
    let output = "";
    for (let running = run(); ; running = run()) {
      const ended = await Promise.race([running.ended, letter]);
      if (ended.data !== undefined) {
        running.child.kill("SIGKILL");
        output += (await running.ended).output;
        break;
      }
      output += ended.output;
    }
    assert.equal((await letter).data, 5);
    const rest = await client.subscribe(name, "s");
    const missing = new Set(range(40).filter((number) => number !== 5 && !output.includes(`got ${number} .`)));
    while (missing.size) missing.delete(...(await take(rest, 1)));
    await assert.rejects(dead.receive({ timeout: 0.2 }), TimeoutError);
  });
}

test("autoAck acks each message that the loop has finished, and fails the one that it leaves", async (t) => {
  const client = connect(t, broker);
  await prepare(client, "auto", { type: "exclusive", count: 500 });
  await policy("auto", ...QUICK_RETRIES);
  const open = () => client.subscribe("auto", "s", { type: "keep", autoAck: true });
  for await (const { data } of await open()) if (data === 497) break;
  const seen = [];
  for await (const message of await open()) {
    if (seen.push([message.data, message.attempt]) < 3) continue;
    await message.ack();
    break;
  }
  assert.deepEqual(seen.sort(), [
    [497, 2],
    [498, 1],
    [499, 1],
  ]);
  const last = await open();
  const waiting = assert.rejects(last.receive({ timeout: 0.3 }), TimeoutError);
  await assert.rejects(last.receive(), (error) => error instanceof DanubeError && /one call/.test(error.message));
  await waiting;
});

test("autoAck passes on nothing until the ack of a retry is confirmed", async (t) => {
  let held;
  const holding = async (url, init) => {
    if (url.endsWith("/settle") && init.body.includes('"ack"')) await held;
    return fetch(url, init);
  };
  const client = connect(t, broker, { fetch: holding });
  await prepare(client, "retried", { count: 1 });
  await policy("retried", ...QUICK_RETRIES);
  const messages = await client.subscribe("retried", "s", { autoAck: true });
  await (await messages.receive()).nack("transient");
  assert.equal((await messages.receive()).attempt, 2);
  await client.publish("retried", "next");
  let confirm;
  held = new Promise((resolve) => (confirm = resolve));
  await assert.rejects(messages.receive({ timeout: 0.5 }), TimeoutError).finally(confirm);
  assert.equal((await messages.receive()).data, "next");
});

const SHORT_TIMEOUT = ["--ack-timeout-ms", "1000", "--max-redelivery-count", "100", ...QUICK_RETRIES];
const LONG_TIMEOUT_MS = 600_000;
const relax = (topic) => policy(topic, "--ack-timeout-ms", String(LONG_TIMEOUT_MS), ...QUICK_RETRIES);
const departures = (client) => client.logged.filter((line) => line.startsWith("leaving the subscription"));

/** Returns a client, and a function that lets the long ack timeout of its first message in hand pass. */
function hangingClient(t) {
  let expire;
  let isRepeated = false;
  const watching = async (url, init) => {
    const response = await fetch(url, init);
    const text = await response.text();
    const receipt = url.endsWith("/settle") && JSON.parse(init.body).start?.[0];
    const body = JSON.stringify({ extend: [{ receipt, lease_ms: 1 }] });
    if (receipt) expire ??= async () => (await fetch(url, { ...init, body, signal: t.signal })).text();
    isRepeated ||= text.includes('"attempt":2');
    return new Response(text, response);
  };
  const timeOut = async () => {
    await until(() => expire);
    await expire();
    await until(() => isRepeated);
    const now = performance.now.bind(performance);
    t.mock.method(performance, "now", () => now() + LONG_TIMEOUT_MS);
  };
  return { client: connect(t, broker, { fetch: watching }), timeOut };
}

for (const [type, ...flags] of [["shared", "--ordered"], ["key_shared"], ["failover"], ["exclusive"]]) {
  test(`${type}: a loop that hangs makes way, and returns when it asks again`, async (t) => {
    const { client, timeOut } = hangingClient(t);
    const topic = `hung-${type}`;
    await prepare(client, topic, { type, flags });
    await relax(topic);
    for (const number of range(5)) await client.publish(topic, number, { key: "k" });
    const hung = await client.subscribe(topic, "s", { type: "keep" });
    const { data, attempt } = await hung.receive();
    await timeOut();
    await logs(client, /was not settled within the ack timeout/);
    const healthy = await until(() => client.subscribe(topic, "s", { type: "keep" }).catch(() => undefined));
    const attempts = new Map();
    while (attempts.size < 5) {
      const message = await healthy.receive({ timeout: 60 });
      if (await message.ack()) attempts.set(message.data, message.attempt);
    }
    assert.ok(attempts.get(data) > attempt);
    await healthy.close();
    await client.publish(topic, "later", { key: "k" });
    assert.deepEqual(await take(hung, 1), ["later"]);
    assert.equal(departures(client).length, 1);
  });
}

test("a consumer that does not ask gives up its buffer, unless it may be exclusive", async (t) => {
  const client = connect(t, broker);
  const open = async (topic, stored, type) => {
    await prepare(client, topic, { type: stored, count: 3 });
    await policy(topic, ...SHORT_TIMEOUT);
    return client.subscribe(topic, "s", { type });
  };
  await open("idle-alone", "exclusive", "exclusive");
  await open("idle-kept", "exclusive", "keep");
  await open("idle-shared", "shared", "shared");
  await logs(client, /idle-shared.*no message was asked for/);
  assert.equal(departures(client).length, 1);
  await relax("idle-shared");
  const described = async () => JSON.parse(await topics("describe", "idle-shared", "--output", "json"));
  await until(async () => !(await described()).subscriptions[0].consumers.some(({ connected }) => connected));
  const message = await (await client.subscribe("idle-shared", "s")).receive({ timeout: 60 });
  assert.deepEqual([message.data, message.attempt], [0, 1]);
});

test("a consumer that asks again without an ack stays attached", async (t) => {
  const client = connect(t, broker);
  await prepare(client, "unacked", { count: 1 });
  await policy("unacked", ...SHORT_TIMEOUT);
  const messages = await client.subscribe("unacked", "s");
  while ((await messages.receive({ timeout: 60 })).attempt < 3);
  assert.deepEqual(departures(client), []);
});

test("a pattern misses nothing while its loop hangs", async (t) => {
  const client = connect(t, broker);
  const [old, live, added] = ["old", "live", "added"].map((name) => `/default/hung/${name}`);
  await prepare(client, old, { count: 2 });
  await policy(old, ...SHORT_TIMEOUT);
  await topics("create", live, "--intent", "realtime");
  const messages = await client.subscribe("/default/hung/*", "s", { start: "latest" });
  await messages.receive();
  await logs(client, /leaving the subscription/);
  for (const topic of [old, live, added]) await client.publish(topic, topic);
  await until(async () => /^\W*s\s/m.test(await topics("describe", added)));
  const missing = new Set([0, 1, old, live, added]);
  while (missing.size) missing.delete(...(await take(messages, 1)));
});

test("a retry goes only to the subscription that failed", async (t) => {
  const client = connect(t, broker);
  await prepare(client, "replayed");
  await policy("replayed", "--max-redelivery-count", "0");
  const failing = await client.subscribe("replayed", "s");
  const other = await client.subscribe("replayed", "other", { type: "exclusive" });
  for (const data of ["only s", "both"]) {
    await client.publish("replayed", data);
    await take(other, 1);
    await (await failing.receive()).nack("not yet fixed");
  }
  await take(await client.subscribe("replayed-dlq", "s", { start: "earliest" }), 2);
  const narrow = await client.retry("replayed@0");
  assert.deepEqual([narrow.subscription, narrow.warnings], ["s", []]);
  await client.retry("replayed@1", { onlyFailedSubscription: false });
  assert.deepEqual(await take(failing, 2), ["only s", "both"]);
  assert.deepEqual(await take(other, 1), ["both"]);
});

test("a worker on a pattern keeps its start after a pull that has missed a topic", async (t) => {
  let misses = 1;
  const missing = async (url, init) => {
    if (!url.endsWith(":pull") || misses-- <= 0) return fetch(url, init);
    return fetch(url.replace("missed", "nowhere"), init);
  };
  const client = connect(t, broker, { fetch: missing });
  await client.publish("/default/missed/a", "old");
  const { next } = await puppet(client, "/default/missed/*", { subscription: "late", start: "latest" });
  await until(async () => /\blate\b/.test(await topics("describe", "/default/missed/a")));
  await client.publish("/default/missed/a", "new");
  assert.equal((await next()).data, "new");
});

test("a worker on a pattern without topics reads one that appears between two pulls", async (t) => {
  let pulls = 0;
  const between = async (url, init) => {
    if (url.endsWith(":pull") && ++pulls === 2) await connect(t, broker).publish("/default/between/a", "first");
    return fetch(url, init);
  };
  const { next } = await puppet(connect(t, broker, { fetch: between }), "/default/between/*", {
    subscription: "workers",
    start: "latest",
  });
  assert.equal((await next()).data, "first");
});

test("a pattern reads its first topic, which appeared while it was away", async (t) => {
  const client = connect(t, broker);
  const open = () => client.subscribe("/default/unmatched/*", "s", { start: "latest" });
  await (await open()).close();
  await topics("create", "/default/unmatched/a", "--intent", "event_stream");
  await client.publish("/default/unmatched/a", "a");
  assert.deepEqual(await take(await open(), 1), ["a"]);
});

test("a pull with a position reads the first topic of its pattern, which appeared while it was away", async (t) => {
  let pulled;
  const pullsOnly = (url, init) => {
    if (url.endsWith(":attach")) return Response.json({ topics: ["/default/pulled/unknown"] });
    const response = fetch(url, init);
    if (url.endsWith(":pull")) void response.then(() => (pulled = true)).catch(() => undefined);
    return response;
  };
  const client = connect(t, broker, { fetch: pullsOnly });
  const start = () => puppet(client, "/default/pulled/*", { subscription: "workers", start: "latest" });
  const first = await start();
  await until(() => pulled);
  await first.working.close();
  await topics("create", "/default/pulled/a", "--intent", "event_stream");
  await client.publish("/default/pulled/a", "a");
  assert.equal((await (await start()).next()).data, "a");
});

test("a pattern reads a topic that appeared while it was away, but not what a branch has inherited", async (t) => {
  const client = connect(t, broker);
  await prepare(client, "source", { count: 2 });
  const open = () => client.subscribe("/default/away/*", "s");
  const first = await open();
  await topics("branch", "source", "/default/away/a");
  await client.publish("/default/away/a", "a");
  assert.deepEqual(await take(first, 1), ["a"]);
  await first.close();
  await client.publish("/default/away/b", "b");
  assert.deepEqual(await take(await open(), 1), ["b"]);
});

test("a worker on a pattern starts with the stored events, unless it has a start", async (t) => {
  const client = connect(t, broker);
  const all = await puppet(client, "/default/none/*", { subscription: "workers", start: "latest" });
  await client.publish("/default/none/a", "first");
  assert.equal((await all.next()).data, "first");
  await client.publish("/default/starts/a", "old");
  assert.equal((await (await puppet(client, "/default/starts/*", { subscription: "workers" })).next()).data, "old");
  const late = await puppet(client, "/default/starts/*", { subscription: "late", start: "latest" });
  await client.publish("/default/starts/b", "new");
  assert.equal((await late.next()).data, "new");
});

for (const kind of ["loop", "worker"]) {
  test(`a ${kind} on a pattern reports a topic that is held, and joins it later`, async (t) => {
    const client = connect(t, broker);
    const [held, free, pattern] = ["held", "free", "*"].map((name) => `/default/${kind}/${name}`);
    const holder = await client.subscribe(held, "s", { type: "exclusive" });
    const seen = [];
    if (kind === "worker") await client.working(worker(pattern, { subscription: "s" }, ({ data }) => seen.push(data)));
    else {
      const messages = await client.subscribe(pattern, "s", { autoAck: true });
      void (async () => {
        for await (const { data } of messages) seen.push(data);
      })();
    }
    await logs(client, new RegExp(`${held}\` is left out`));
    await client.publish(free, "free");
    await until(() => seen.length);
    await holder.close();
    await client.publish(held, "held");
    await until(() => seen.length === 2);
    assert.equal(client.logged.filter((line) => line.includes("left out")).length, 1);
  });
}

test("a worker on a pattern keeps the stored type, and gets the topics that store nothing", async (t) => {
  const client = connect(t, broker);
  await prepare(client, "/default/mixed/ledger", { type: "failover", count: 2 });
  await prepare(client, "/default/mixed/plain");
  await topics("create", "/default/mixed/live", "--intent", "realtime");
  const [active, standby] = [
    await puppet(client, "/default/mixed/*", { subscription: "s" }),
    await puppet(client, "/default/mixed/*", { subscription: "s" }),
  ];
  const first = await active.next();
  assert.equal(first.data, 0);
  // The other worker gets a task of the shared subscription, and none of the ledger's.
  await client.publish("/default/mixed/plain", "stored");
  const stored = await until(() => standby.started.shift());
  assert.equal(stored.data, "stored");
  stored.finish();
  await standby.working.close();
  await client.publish("/default/mixed/live", "live");
  const seen = [];
  for (let running = first; seen.length < 2; seen.push(running.data)) {
    assert.deepEqual(active.started, []);
    running.finish();
    running = await active.next();
  }
  assert.deepEqual(seen.toSorted(), [1, "live"]);
});
