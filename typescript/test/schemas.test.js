// Payloads are encoded and decoded with registered schemas, by the rules of the Python package.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { test } from "node:test";
import { InvalidPayload, Refused, worker } from "danube-tasks";
import { connect, launch, range, sharedBroker } from "./support.js";

const broker = await sharedBroker();
const record = (fields) => ({
  type: "record",
  name: "R",
  fields: Object.entries(fields).map(([name, type]) => ({ name, type })),
});
const COUNT = record({ n: "long" });
const ENFORCE = ["enforce", "--enable-payload-validation"];

function register(name, type, definition) {
  writeFileSync(`${name}.schema`, typeof definition === "string" ? definition : JSON.stringify(definition));
  return broker.ctl("schemas", "register", name, "--schema-type", type, "--file", `${name}.schema`);
}

async function createQueue(name, type, definition, policy = ENFORCE, ...flags) {
  await register(name, type, definition);
  await broker.ctl("topics", "create", name, "--intent", "task_queue", "--schema-subject", name, ...flags);
  await broker.ctl("topics", "set-validation-policy", name, "--policy", ...policy);
}

test("values of each schema type pass between TypeScript and Python", async (t) => {
  const common = {
    order_id: 2n ** 63n - 1n,
    blob: Uint8Array.of(255, 0),
    ratio: Math.E / 1e9,
    tags: { $bytes: "é😀" },
    note: null,
  };
  const at = "2027-03-01T12:00:00Z";
  const cases = {
    avro: [
      record({
        order_id: "long",
        blob: ["string", "bytes"],
        ratio: "double",
        tags: { type: "map", values: "string" },
        note: ["null", "string"],
        at: { type: "long", logicalType: "timestamp-micros" },
        day: { type: "int", logicalType: "date" },
        amount: { type: "bytes", logicalType: "decimal", precision: 9, scale: 2 },
      }),
      { ...common, at: new Date(at), day: "2027-03-01", amount: "12.50" },
    ],
    protobuf: [
      `syntax = "proto3"; import "google/protobuf/timestamp.proto";
      message Order {
        enum Kind { PLAIN = 0; } message Line { int64 n = 1; }
        int64 order_id = 1; bytes blob = 2; double ratio = 3; map<string, string> tags = 4; optional string note = 5;
        google.protobuf.Timestamp at = 6; Kind kind = 7; repeated Line lines = 8;
        oneof payment { string card = 9; int32 cash = 10; }
      }`,
      { ...common, at, kind: "PLAIN", lines: [{ n: 0 }, { n: 25 }], card: "x", cash: null },
    ],
    json_schema: [
      { type: "object", properties: { order_id: { type: "integer" } } },
      { order_id: 25, $bytes: "é😀" },
    ],
    string: ["{}", "12"],
    bytes: ["{}", Uint8Array.of(49, 50)],
  };
  const client = connect(t, broker);
  for (const [type, [definition, value]] of Object.entries(cases)) {
    await createQueue(type, type, definition);
    const message = new RegExp(`does not match version 1 of schema \`${type}\``);
    await assert.rejects(client.submit(type, { order_id: "many" }), { name: "Refused", message });
    await assert.rejects(client.schedule(type, "tick", {}, { every: 1 }), /cannot have a schema/);
    await client.submit(type, value);
  }
  const peer = launch(t, ["schema_peer.py", broker.grpcUrl], { program: process.env.PYTHON ?? "python3" });
  assert.deepEqual(await peer.ended, { code: 0, output: "" });
  for (const [type, [, value]] of Object.entries(cases)) {
    const messages = await client.subscribe(type, "typescript", { start: "earliest" });
    const [own, python] = [await messages.receive(), await messages.receive()];
    assert.deepEqual([own.data, python.data], [value, value]);
    assert.equal(own.attributes["content-type"], python.attributes["content-type"]);
    if (type !== "avro") continue;
    for (const container of [value, [value, value]]) assert.deepEqual((await messages.receive()).data, container);
  }
});

test('the text "NaN" and the number NaN each keep their type in a union', async (t) => {
  const client = connect(t, broker);
  const array = (items) => ({ type: "array", items });
  const map = (values) => ({ type: "map", values });
  const mixed = ["NaN", NaN, "Infinity", Infinity, "-Infinity", -Infinity, "INF", "text", 1.5];
  const many = Object.fromEntries(range(100).map((index) => [`key${index}`, "NaN"]));
  const cases = [
    [["double", "string"], "NaN"],
    [record({ a: array(["double", "string"]), b: array(["string", "double"]) }), { a: mixed, b: mixed }],
    [record({ a: ["string", "float"], b: ["string", "double"], c: "string" }), { a: NaN, b: NaN, c: "NaN" }],
    [map(["null", "double", "string"]), many],
    [
      record({ a: "double", b: ["double", map("string")], c: ["double", "string"] }),
      { a: "NaN", b: "NaN", c: "NaN" },
      { a: NaN, b: NaN, c: "NaN" },
    ],
  ];
  for (const [index, [definition, value, expected = value]] of cases.entries()) {
    await createQueue(`nan${index}`, "avro", definition);
    const messages = await client.subscribe(`nan${index}`, "all");
    await Promise.all(range(2).map(() => client.publish(`nan${index}`, value)));
    for (const message of [await messages.receive(), await messages.receive()])
      assert.deepEqual(message.data, expected);
  }
  assert.deepEqual(client.logged, []);
  await createQueue("doubles", "avro", map("double"));
  await client.publish("doubles", many);
  assert.match(client.logged[0], /in too many places/);
});

test("workers, requests and every kind of reader decode, with references and partitions", async (t) => {
  const client = connect(t, broker);
  await register("Ratio", "avro", { ...record({ of: "double" }), name: "Ratio" });
  await createQueue("parts", "avro", record({ ratio: "Ratio" }), ENFORCE, "--partitions", "2");
  const ordered = await client.subscribe("parts", "ordered", { type: "exclusive" });
  await client.working(worker("parts", (ctx) => String(ctx.data.ratio.of + 1)));
  const task = await client.submit("parts", { ratio: { of: -Infinity } });
  assert.equal(await client.result(task, { subscription: "workers" }), "-Infinity");
  const { data, topic } = await ordered.receive();
  const { value: event } = await client.events(topic, { from: "earliest" }).next();
  for (const each of [data, event.data]) assert.deepEqual(each, { ratio: { of: -Infinity } });
  await createQueue("calls", "avro", COUNT);
  await client.working(worker("calls", (ctx) => ctx.data.n + 1));
  assert.equal(await client.request("calls", { n: 25 }), 26);
});

test("concurrent messages keep their order and their values, although conversions fail or are cut short", async (t) => {
  let calls = 0;
  const flaky = async (url, init) => {
    if (!/code$/.test(url)) return fetch(url, init);
    if (calls++ % 7 === 0) throw new Error("connection lost");
    const { type, results } = await (await fetch(url, init)).json();
    return Response.json({ type, results: results.slice(0, 600) });
  };
  const client = connect(t, broker, { fetch: flaky });
  await createQueue("many", "avro", COUNT);
  const shared = {};
  const sent = range(1200).map((n) => client.submit("many", Object.assign(shared, { n })));
  await Promise.all([...sent, assert.rejects(client.submit("many", {}), Refused)]);
  const messages = await client.subscribe("many", "all");
  for (const n of range(1200)) {
    const message = await messages.receive();
    assert.deepEqual([message.offset, message.data], [n, { n }]);
    sent.push(message.ack());
  }
  await Promise.all(sent);
});

test("without enforcement a task stays JSON, and a mismatch is sent untagged with one warning", async (t) => {
  const client = connect(t, broker);
  await createQueue("lax", "avro", COUNT, ["warn"]);
  const messages = await client.subscribe("lax", "all");
  for (const [method, data, options, payload] of [
    ["submit", { n: 25 }, {}, '{"n":25}'],
    ["submit", { n: 25 }, { schema: "lax" }, "2"],
    ["publish", { n: 25 }, {}, "2"],
    ["publish", { other: 1 }, {}, '{"other":1}'],
    ["publish", Uint8Array.of(50, 50), {}, "22"],
  ]) {
    await client[method]("lax", data, options);
    const message = await messages.receive();
    assert.deepEqual([message.data, Buffer.from(message.payload).toString()], [data, payload]);
  }
  assert.equal(client.logged.filter((line) => line.includes("does not enforce")).length, 1);
  await assert.rejects(client.submit("lax", {}, { schema: "missing" }), { kind: "not_found" });
  for (const n of [NaN, 1n]) await assert.rejects(client.submit("lax", { n }), TypeError);
  await client.schedule("lax", "tick", { n: 1 }, { every: "1h" });
  await assert.rejects(client.schedule("lax", "tick", Uint8Array.of(255), { every: 1 }), Refused);
});

test("a refusal refreshes the schema, and each message is read with its own version", async (t) => {
  const client = connect(t, broker);
  await createQueue("evolving", "avro", COUNT);
  await client.submit("evolving", { n: 1 });
  await assert.rejects(client.submit("evolving", { n: 2, m: 3 }), Refused);
  await register("evolving", "avro", { ...COUNT, fields: [...COUNT.fields, { name: "m", type: "int", default: 0 }] });
  await client.submit("evolving", { n: 2, m: 3 });
  const messages = await client.subscribe("evolving", "all");
  for (const data of [{ n: 1 }, { n: 2, m: 3 }]) assert.deepEqual((await messages.receive()).data, data);
});

test("a bad payload fails permanently, an unavailable schema does not, and JSON is read anyway", async (t) => {
  const client = connect(t, broker);
  await createQueue("raw", "avro", COUNT, ["enforce"]);
  for (const text of ["22", '{"n": 1}']) await client.submit("raw", Buffer.from(text));
  const denied = () => Response.json({ error: { kind: "denied", message: "no" } }, { status: 403 });
  const limited = connect(t, broker, { fetch: (url, init) => (url.endsWith("/decode") ? denied() : fetch(url, init)) });
  for (const [reader, error] of [
    [client, InvalidPayload],
    [limited, { name: "DanubeError", message: /cannot fetch schema/ }],
  ]) {
    const messages = await reader.subscribe("raw", error.name, { start: "earliest" });
    const bad = await messages.receive();
    assert.throws(() => bad.data, error);
    assert.deepEqual([bad.payload.length, (await messages.receive()).data], [2, { n: 1 }]);
  }
});
