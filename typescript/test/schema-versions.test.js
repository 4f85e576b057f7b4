// Producers and readers choose their version of a schema, so that registering another one stops neither.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { test } from "node:test";
import { named, worker, workflow } from "danube-tasks";
import * as outbox from "danube-tasks/outbox";
import { TestContext } from "danube-tasks/testing";
import { CLI, connect, launch, range, sharedBroker, until, untilState } from "./support.js";

const broker = await sharedBroker();
const ENFORCE = ["enforce", "--enable-payload-validation"];
const ID = { name: "id", type: "long" };
const COUPON = { name: "coupon", type: "string" };
const NAME = { name: "name", type: "string" };
/** The successor of `[ID, NAME]`. */
const RENAMED = [
  ID,
  { name: "customer", type: "string", aliases: ["name"] },
  { name: "currency", type: "string", default: "EUR" },
];
const ANN = { id: 1, name: "Ann" };
const RESOLVED = { id: 1, customer: "Ann", currency: "EUR" };
const optional = (name) => ({ name, type: "int", default: 0 });

/** Registers the fields of an Avro record, or a JSON Schema. */
function register(subject, definition) {
  const isAvro = Array.isArray(definition);
  const text = JSON.stringify(isAvro ? { type: "record", name: "Order", fields: definition } : definition);
  return broker.ctl("schemas", "register", subject, "--schema-type", isAvro ? "avro" : "json_schema", "--schema", text);
}

async function createQueue(name, definition, policy = ENFORCE, ...flags) {
  await register(name, definition);
  await broker.ctl("topics", "create", name, "--intent", "task_queue", "--schema-subject", name, ...flags);
  await broker.ctl("topics", "set-validation-policy", name, "--policy", ...policy);
}

/** Returns the schema version and the data of a topic's first messages. */
async function stored(client, topic, count, options = {}) {
  const found = [];
  for await (const { schemaVersion, data } of client.events(topic, { from: "earliest", ...options }))
    if (found.push([schemaVersion, data]) === count) break;
  return found;
}

test("every call that takes a schema can pin its version", async (t) => {
  await createQueue("pinned", [ID, COUPON]);
  await register("pinned", [ID]);
  const order = { id: 1, coupon: "A" };
  const seen = [];
  await connect(t, broker).working(worker("pinned", (ctx) => void seen.push([ctx.schemaVersion, ctx.data])));
  for (const [round, options] of [{ schemaVersion: 1 }, { schemaVersion: 1, schema: "pinned" }].entries()) {
    const client = connect(t, broker);
    await client.publish("pinned", order, options);
    await client.submit("pinned", order, options);
    await client.submit("pinned", order, { ...options, taskName: `named-${round}` });
    await client.signal(named("pinned", `signalled-${round}`), "go", 1, { ...options, start: order });
    await client.request("pinned", order, options);
    const parent = workflow(`parents-${round}`, async (ctx) => {
      await ctx.submit("pinned", order, options);
      await ctx.spawn("one", "pinned", order, options);
      await ctx.spawnMany("many", "pinned", [order], options);
      await ctx.defer("later", "pinned", order, options);
      await ctx.submitWithAck("pinned", order, options);
    });
    await client.working(parent);
    await client.result(await client.submit(parent));
  }
  await until(() => seen.length >= 20);
  assert.deepEqual(seen, Array(20).fill([1, order]));
});

test("an encoded message does not overtake one that is sent again after a switch to enforce", async (t) => {
  let now = performance.now();
  t.mock.method(performance, "now", () => now);
  let gate;
  let conversions = 0;
  const gated = async (url, init) => {
    if (url.endsWith(":batch")) await gate?.();
    if (url.endsWith("/encode")) conversions++;
    return fetch(url, init);
  };
  const client = connect(t, broker, { fetch: gated });
  await createQueue("overtaken", [ID], ["warn"]);
  const submit = (id) => client.submit("overtaken", { id });
  await submit(0);
  await broker.ctl("topics", "set-validation-policy", "overtaken", "--policy", "enforce");
  const later = [];
  gate = async () => {
    gate = undefined;
    later.push(submit(2));
    now += 61_000;
    later.push(submit(3));
    await until(() => conversions);
  };
  await submit(1);
  await Promise.all(later);
  const expected = range(4).map((id) => [id ? 1 : undefined, { id }]);
  assert.deepEqual(await stored(client, "overtaken", 4), expected);
});

test("a message that may have been stored before a switch to enforce is not stored again", async (t) => {
  let isLost = true;
  const losing = async (url, init) => {
    const response = await fetch(url, init);
    if (!isLost || !url.endsWith(":batch")) return response;
    isLost = false;
    await broker.ctl("topics", "set-validation-policy", "doubted", "--policy", "enforce");
    throw new Error("connection lost");
  };
  const client = connect(t, broker, { fetch: losing });
  await createQueue("doubted", [ID], ["warn"]);
  await assert.rejects(client.submit("doubted", { id: 1 }), { name: "DanubeError", message: /may have been stored/ });
  assert.equal(await client.submit("doubted", { id: 2 }), "/default/doubted@1");
});

test("an ack is not refused for valid JSON if its child's queue has just begun to enforce a schema", async (t) => {
  const client = connect(t, broker);
  await createQueue("late", { type: "object" }, ["warn"]);
  const parent = workflow("late-parents", { retries: 0 }, async (ctx) => {
    await ctx.submitWithAck("late", { id: 1 });
    await broker.ctl("topics", "set-validation-policy", "late", "--policy", ...ENFORCE);
  });
  await client.working(parent);
  await client.result(await client.submit(parent));
  assert.deepEqual(await stored(client, "late", 1), [[1, { id: 1 }]]);
});

test("a pinned version and its readers keep their type when a later version has another", async (t) => {
  const client = connect(t, broker);
  await createQueue("retyped", { type: "object" });
  await broker.ctl("schemas", "set-compatibility", "retyped", "--mode", "none");
  await register("retyped", [ID]);
  for (const schemaVersion of [1, 2]) await client.publish("retyped", { id: 1 }, { schemaVersion });
  const messages = await client.subscribe("retyped", "all", { start: "earliest" });
  for (const contentType of ["application/json", "application/octet-stream"]) {
    const { attributes, data } = await messages.receive();
    assert.deepEqual([attributes["content-type"], data], [contentType, { id: 1 }]);
  }
});

test("an outbox row carries the chosen version", async () => {
  const members = [];
  const db = { query: async (_, values) => members.push(JSON.parse(values[2])["x-danube-schema-version"]) };
  for (const schemaVersion of [undefined, 1, ">=2"]) await outbox.submit(db, "orders", ANN, { schemaVersion });
  await assert.rejects(outbox.submit(db, "orders", ANN, { schemaVersion: 0 }), RangeError);
  assert.deepEqual(members, [undefined, { pinned: 1 }, { minimum: 2 }]);
});

test("a minimum selects the latest version, and a version or subject that is missing is an error", async (t) => {
  const client = connect(t, broker);
  await createQueue("minimum", [ID, COUPON], ["warn"]);
  await assert.rejects(
    client.submit("minimum", { id: 1 }, { schemaVersion: ">=2" }),
    /latest version of `minimum` is 1/,
  );
  await register("minimum", [ID]);
  for (const schemaVersion of [">=2", ">=1"]) await client.submit("minimum", { id: 1 }, { schemaVersion });
  await assert.rejects(client.publish("minimum", { id: 1 }, { schemaVersion: 1 }), /does not match version 1/);
  for (const data of [{ id: 1 }, Uint8Array.of(2)])
    await assert.rejects(client.publish("minimum", data, { schemaVersion: 3 }), /has no version `3`/);
  await client.publish("minimum", { id: 2, coupon: "B" }, { schemaVersion: 1 });
  assert.deepEqual(await stored(client, "minimum", 3), [
    [2, { id: 1 }],
    [2, { id: 1 }],
    [1, { id: 2, coupon: "B" }],
  ]);
  await client.submit("untyped", 1);
  for (const topic of ["untyped", "absent"])
    await assert.rejects(client.submit(topic, 1, { schemaVersion: 1 }), /needs a subject.*name it with `schema`/);
  await assert.rejects(client.schedule("minimum", "tick", 1, { every: 1, schemaVersion: 1 }), /cannot have a schema/);
});

test("malformed versions are refused before anything is sent", async (t) => {
  const client = connect(t, broker, { fetch: () => assert.fail("a request was sent") });
  for (const version of [0, -1, 1.5, NaN, 2 ** 32, "1", "", ">=0", ">= 1", ">1", "newest", true, [">=1"]]) {
    await assert.rejects(client.publish("any", 1, { schemaVersion: version }), RangeError);
    await assert.rejects(client.submit("any", 1, { schemaVersion: version }), RangeError);
    await assert.rejects(async () => new TestContext(1).submit("any", 1, { schemaVersion: version }), RangeError);
    await assert.rejects(client.subscribe("any", "all", { readerVersion: version }), RangeError);
    await assert.rejects(client.events("any", { readerVersion: version }).next(), RangeError);
    assert.throws(() => worker("any", { readerVersion: version }, () => 1), RangeError);
  }
});

test("a refusal or a warning names the newest older version that fits", async (t) => {
  const client = connect(t, broker);
  for (const [topic, policy] of [
    ["strict", ENFORCE],
    ["lenient", ["warn"]],
  ]) {
    await createQueue(topic, [ID, COUPON], policy);
    for (const fields of [[ID, COUPON, optional("a")], [ID, optional("b")], [ID]]) await register(topic, fields);
    await broker.ctl("schemas", "delete", topic, "--version", "3", "--confirm");
  }
  const remedy = /does not match version 4.*; it matches version 2, which the option `schemaVersion: 2` selects/;
  const order = { id: 1, coupon: "A" };
  await Promise.all([
    assert.rejects(client.publish("strict", order), { name: "Refused", message: remedy }),
    assert.rejects(client.publish("strict", { ...order, id: "x" }), ({ message }) => !message.includes("matches")),
  ]);
  await assert.rejects(client.submit("strict", order, { schemaVersion: ">=2" }), remedy);
  await assert.rejects(
    client.submit("strict", order, { schemaVersion: ">=3" }),
    (error) => !remedy.test(error.message),
  );
  for (const id of range(3)) await client.publish("lenient", { ...order, id });
  assert.equal(client.logged.length, 1);
  assert.match(client.logged[0], remedy);
});

test("a producer that is refused again and again tries only the version that it has found", async (t) => {
  const now = performance.now();
  t.mock.method(performance, "now", () => now);
  const versions = [];
  const counting = (url, init) => {
    if (url.endsWith("/encode")) versions.push(JSON.parse(init.body).schema_version);
    return fetch(url, init);
  };
  const client = connect(t, broker, { fetch: counting });
  await createQueue("stubborn", [ID, COUPON]);
  for (const name of ["a", "b", "c"]) await register("stubborn", [ID, optional(name)]);
  for (const id of range(6)) await assert.rejects(client.publish("stubborn", { id, coupon: "A" }), /schemaVersion: 1/);
  assert.deepEqual(versions, [...Array(4).fill([4, 3, 2, 1]), [4, 1], [4, 1]].flat());
});

test("bytes that do not match a required schema are stored unchanged, with a warning", async (t) => {
  await createQueue("named", [ID, NAME], ["none"]);
  await createQueue("unchecked", [ID, NAME], ["enforce"]);
  for (const [topic, options] of [
    ["named", { schema: "named" }],
    ["unchecked", {}],
  ]) {
    const client = connect(t, broker);
    const messages = await client.subscribe(topic, "all");
    for (const [text, warnings] of [
      ["\x02\x06Ann", 0],
      ["7,Ann", 1],
    ]) {
      await client.publish(topic, Buffer.from(text), options);
      const { schemaVersion, payload } = await messages.receive();
      assert.deepEqual([schemaVersion, Buffer.from(payload).toString(), client.logged.length], [1, text, warnings]);
    }
    assert.match(client.logged[0], /are sent unchanged, but readers may fail.*does not match version 1/);
  }
});

test("a value outside the range of its logical type is stored, with one warning a minute", async (t) => {
  let now = performance.now();
  t.mock.method(performance, "now", () => now);
  const client = connect(t, broker);
  await createQueue("times", [{ name: "at", type: { type: "int", logicalType: "time-millis" } }]);
  for (const [at, pauseMs, warnings] of [
    [1000, 0, 0],
    [123_000_000, 0, 1],
    [123_000_001, 59_000, 1],
    [123_000_002, 2_000, 2],
  ]) {
    now += pauseMs;
    await client.publish("times", { at });
    assert.equal(client.logged.length, warnings);
  }
  assert.match(client.logged[0], /^\/default\/times: .*123000000/);
  assert.equal((await client.tasks("times")).length, 4);
});

test("every kind of reader resolves old data by its version", async (t) => {
  const client = connect(t, broker);
  await createQueue("renamed", [ID, NAME]);
  await client.submit("renamed", ANN);
  await register("renamed", RENAMED);
  for (const [readerVersion, data] of [
    [undefined, ANN],
    [1, ANN],
    [2, RESOLVED],
    ["latest", RESOLVED],
  ]) {
    const options = { start: "earliest", readerVersion };
    const message = await (await client.subscribe("renamed", `loop-${readerVersion}`, options)).receive();
    assert.deepEqual([message.schemaVersion, message.data], [1, data]);
    assert.deepEqual(await stored(client, "renamed", 1, { readerVersion }), [[1, data]]);
    for (const [define, type] of [
      [worker, "shared"],
      [worker, "exclusive"],
      [workflow, "shared"],
    ]) {
      const subscription = `${define.name}-${type}-${readerVersion}`;
      const seen = [];
      await client.working(define("renamed", { ...options, type, subscription }, (ctx) => void seen.push(ctx.data)));
      assert.deepEqual(await until(() => seen[0]), data, subscription);
    }
  }
  await client.submit("schemaless", ANN);
  assert.deepEqual(await stored(client, "schemaless", 1, { readerVersion: 7 }), [[undefined, ANN]]);
  const missing = { name: "DanubeError", message: /for `readerVersion` 7: .*no version `7`/ };
  await assert.rejects(stored(client, "renamed", 1, { readerVersion: 7 }), missing);
});

test('"latest" stays the same for a subscription, on all its partitions', async (t) => {
  const client = connect(t, broker);
  await createQueue("moving", [ID], ENFORCE, "--partitions", "2");
  const messages = await client.subscribe("moving", "all", { readerVersion: "latest" });
  await register("moving", [ID, optional("a")]);
  await client.publish("moving", { id: 0 }, { schemaVersion: 1 });
  assert.deepEqual((await messages.receive()).data, { id: 0, a: 0 });
  await register("moving", [ID, optional("a"), optional("b")]);
  const partitions = new Set();
  for (let id = 1; partitions.size < 2; id++) {
    await client.publish("moving", { id, a: 1, b: 2 }, { schemaVersion: 3, key: `key-${id}` });
    const { topic, data } = await messages.receive();
    partitions.add(topic);
    assert.deepEqual(data, { id, a: 1 });
  }
});

test("a JSON document under an Avro schema, as the upstream clients send it, is resolved too", async (t) => {
  const client = connect(t, broker);
  await createQueue("upstream", [ID, NAME], ["enforce"]);
  await client.publish("upstream", Buffer.from(JSON.stringify(ANN)));
  await register("upstream", RENAMED);
  assert.deepEqual(await stored(client, "upstream", 1, { readerVersion: 2 }), [[1, RESOLVED]]);
  assert.deepEqual(client.logged, []);
});

test("JSON is checked against the reader's version, and arrives unchanged", async (t) => {
  const client = connect(t, broker);
  const object = (properties) => ({ type: "object", properties, additionalProperties: false });
  await createQueue("json", object({ $id: { type: "integer" } }));
  await register("json", object({ $id: { type: "integer" }, note: { type: "string", default: "none" } }));
  await client.publish("json", { $id: 1 }, { schemaVersion: 1 });
  await client.publish("json", { $id: 2, note: "new" }, { schemaVersion: 2 });
  assert.deepEqual(await stored(client, "json", 2, { readerVersion: 2 }), [
    [1, { $id: 1 }],
    [2, { $id: 2, note: "new" }],
  ]);
  await assert.rejects(stored(client, "json", 2, { readerVersion: 1 }), { name: "InvalidPayload", message: /note/ });
});

test("the error for data that does not fit a type names readerVersion, where that can help", async (t) => {
  const client = connect(t, broker);
  await createQueue("unfit", [ID, NAME]);
  await client.submit("unfit", ANN);
  await client.submit("unfit-json", ANN);
  const dataType = (data) => data.customer ?? assert.fail("no customer");
  for (const [topic, readerVersion, message] of [
    ["unfit", undefined, /version 1 of its schema, and `readerVersion` reads it as another\): no customer/],
    ["unfit", 1, /requested type: no customer/],
    ["unfit-json", undefined, /requested type: no customer/],
  ])
    await assert.rejects(stored(client, topic, 1, { dataType, readerVersion }), { name: "InvalidPayload", message });
});

test("child processes and the check read as the workflow's version", async (t) => {
  const client = connect(t, broker);
  await createQueue("deployed", [ID, NAME]);
  const task = await client.submit("deployed", ANN);
  await register("deployed", RENAMED);
  const define = (options) =>
    writeFileSync(
      "deployed.mjs",
      `import { workflow } from "danube-tasks";
      const dataType = (data) => (data.customer.length, data);
      export default workflow("deployed", { dataType, ${options} }, async (ctx) => {
        await ctx.step("greet", () => ctx.data.customer);
        await ctx.wait("go");
        return ctx.data;
      });`,
    );
  const check = () => launch(t, [CLI, "check", "deployed.mjs", "--url", broker.url]).ended;
  define('readerVersion: "latest"');
  launch(t, [CLI, "worker", "deployed.mjs", "--url", broker.url, "--processes", "1", "--concurrency", "1"]);
  await untilState(client, task, "parked");
  assert.match((await check()).output, /passed: 1 task/);
  define("");
  assert.match((await check()).output, /would fail with InvalidPayload.*\n.*`readerVersion`/);
  await client.signal(task, "go");
  assert.deepEqual(await client.result(task), RESOLVED);
});

test("a successor is written with the version as which its predecessor was read", async (t) => {
  const client = connect(t, broker);
  const handler = (ctx) => (ctx.data.id ? ctx.schemaVersion : ctx.continueWith({ ...ctx.data, id: 1 }));
  const run = async (topic, policy, readerVersion) => {
    await createQueue(topic, [ID, COUPON], policy);
    await register(topic, [ID]);
    await client.working(workflow(topic, { readerVersion, retries: 0 }, handler));
    return client.result(await client.submit(topic, { id: 0, coupon: "A" }, { schemaVersion: 1 }));
  };
  assert.equal(await run("chain", ENFORCE, 1), 1);
  assert.equal(await run("json-chain", ["warn"], 1), null);
  await assert.rejects(run("broken-chain", ENFORCE, undefined), /the worker's option `readerVersion: 1` selects/);
});

test("a successor in an older version than its task is warned about, at a bounded rate", async (t) => {
  const now = performance.now();
  t.mock.method(performance, "now", () => now);
  const handler = (ctx) => (ctx.data.id ? ctx.data : ctx.continueWith({ ...ctx.data, id: 1 }));
  for (const [topic, policy, readerVersion, result] of [
    ["kept", ENFORCE, 2, { id: 1, a: 5 }],
    ["narrowed", ENFORCE, 1, { id: 1 }],
    ["narrowed-json", ["warn"], 1, { id: 1 }],
  ]) {
    const client = connect(t, broker);
    await createQueue(topic, [ID], policy);
    await register(topic, [ID, optional("a")]);
    await client.working(workflow(topic, { readerVersion }, handler));
    const run = async () => client.result(await client.submit(topic, { id: 0, a: 5 }, { schemaVersion: 2 }));
    assert.deepEqual([await run(), await run()], [result, result]);
    const warnings = client.logged.filter((line) => /as version 2 .* as version 1, .*`readerVersion: 2`/.test(line));
    assert.equal(warnings.length, readerVersion === 1 ? 1 : 0, topic);
  }
});

test('"latest" is looked up again only if its version is deleted', async (t) => {
  const client = connect(t, broker);
  await createQueue("rolled", [ID]);
  await register("rolled", [ID, optional("a")]);
  const messages = await client.subscribe("rolled", "all", { readerVersion: "latest" });
  const read = async (data, schemaVersion) => {
    await client.publish("rolled", data, { schemaVersion });
    return (await messages.receive()).data;
  };
  assert.deepEqual(await read({ id: 1 }, 1), { id: 1, a: 0 });
  await broker.ctl("schemas", "delete", "rolled", "--version", "2", "--confirm");
  assert.deepEqual(await read({ id: 2 }, 1), { id: 2 });
  await register("rolled", [optional("b")]);
  assert.deepEqual(await read({ id: 3 }, 1), { id: 3 });
  const message = /; "latest" was fixed at version 1 when this reader started, and a restart takes the newer version$/;
  await assert.rejects(read({ b: 4 }, 3), { name: "InvalidPayload", message });
  assert.deepEqual(await read({ id: 5 }, 1), { id: 5 });
});

test("a worker waits for a reader's version that does not exist, and uses no attempt", async (t) => {
  const now = performance.now();
  for (const type of ["shared", "exclusive"]) {
    const topic = `early-${type}`;
    await createQueue(topic, [ID]);
    const client = connect(t, broker);
    const task = await client.submit(topic, { id: 1 });
    const early = worker(topic, { type, readerVersion: 2, retries: 0 }, (ctx) => [ctx.attempt, ctx.data]);
    const startWaiting = async () => {
      let refusals = 0;
      const counting = async (url, init) => {
        const response = await fetch(url, init);
        if (url.endsWith("/decode") && response.status === 404) refusals++;
        return response;
      };
      const waiting = connect(t, broker, { fetch: counting });
      await waiting.working(early, { grace: 0 });
      await until(() => refusals >= 3);
      const errors = waiting.logged.filter((line) => /`readerVersion: 2`.*has no version `2`/.test(line));
      assert.ok(errors.length >= 1 && errors.length <= 1 + (performance.now() - now) / 60_000, String(errors));
      return waiting;
    };
    await (await startWaiting()).close();
    await startWaiting();
    await register(topic, [ID, optional("a")]);
    assert.deepEqual(await client.result(task), [1, { id: 1, a: 0 }]);
  }
});
