// On a secured broker, the built-in roles are enough for schemas, and leave no denial in the audit log.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, test } from "node:test";
import { named, worker, workflow } from "danube-tasks";
import { localBroker } from "danube-tasks/testing";
import { connect, range, until } from "./support.js";

writeFileSync("secured.yaml", "auth: { mode: auto-tls }\n");
const broker = await localBroker("--config-file", "secured.yaml");
after(() => broker.close());
const ca = join(broker.dataDir, "tls/ca.pem");
const adminToken = readFileSync(join(broker.dataDir, "tls/bootstrap_admin.token"), "utf8").trim();
const ctl = (...words) => broker.ctl(...words, "--ca", ca, "--token", adminToken);

async function connectAs(t, name, ...roles) {
  const principal = ["--principal-type", "service_account", "--principal-name", name];
  const scope = ["--scope", "namespace", "--resource", "default"];
  await ctl("security", "bindings", "create", name, ...principal, "--roles", roles.join(), ...scope);
  const token = (await ctl("security", "tokens", "issue", "--subject", name)).trim();
  return connect(t, broker, { ca, token });
}

/** Returns the audit log's denials of a principal. Entries are written in order, so it waits for a later one. */
async function denialsOf(t, name) {
  const client = await connectAs(t, `after-${name}`, "consumer");
  await assert.rejects(client.publish("forbidden", 1), { kind: "denied" });
  const denials = async () => {
    const lines = (await ctl("security", "audit", "tail", "-n", "500", "-o", "jsonl")).split("\n");
    return lines.filter((line) => line.includes("denied"));
  };
  await until(async () => (await denials()).some((line) => line.includes(`after-${name}`)));
  return (await denials()).filter((line) => line.includes(`service_account:${name}`));
}

async function register(subject, ...fields) {
  const definition = JSON.stringify({ type: "record", name: "Order", fields });
  await ctl("schemas", "register", subject, "--schema-type", "avro", "--schema", definition);
}

async function createQueue(name, ...policy) {
  await register(name, { name: "id", type: "long" }, { name: "coupon", type: "string" });
  await ctl("topics", "create", name, "--intent", "task_queue", "--schema-subject", name);
  await ctl("topics", "set-validation-policy", name, "--policy", ...policy);
}

test("a producer and a consumer use an enforced schema without a denial", async (t) => {
  await createQueue("orders", "enforce", "--enable-payload-validation");
  const shop = await connectAs(t, "shop", "producer");
  const billing = await connectAs(t, "billing", "consumer");
  const order = { id: 1, coupon: "A" };
  await shop.publish("orders", order);
  await register("orders", { name: "id", type: "long" });
  await shop.submit("orders", order, { schemaVersion: 1 });
  await shop.close();
  await assert.rejects(shop.publish("orders", order), /`schemaVersion: 1`/);
  const messages = await billing.subscribe("orders", "billing", { start: "earliest", readerVersion: "latest" });
  for (const offset of range(2)) {
    const message = await messages.receive();
    assert.deepEqual([message.offset, message.schemaVersion, message.data], [offset, 1, { id: 1 }]);
  }
  assert.deepEqual([await denialsOf(t, "shop"), await denialsOf(t, "billing")], [[], []]);
});

test("under warn a producer still sends JSON, unless it names the subject", async (t) => {
  await createQueue("lax", "warn");
  const client = await connectAs(t, "lax", "producer", "consumer");
  const order = { id: 1, coupon: "A" };
  const messages = await client.subscribe("lax", "all");
  await client.publish("lax", order);
  await assert.rejects(client.publish("lax", order, { schemaVersion: 1 }), {
    message: /name it with `schema`: the role `producer` is told .* not under `warn`$/,
  });
  await client.publish("lax", order, { schema: "lax", schemaVersion: 1 });
  const [json, avro] = [await messages.receive(), await messages.receive()];
  assert.deepEqual([json.schemaVersion, Buffer.from(json.payload).toString()], [undefined, JSON.stringify(order)]);
  assert.deepEqual([avro.schemaVersion, avro.data], [1, order]);
  assert.deepEqual(await denialsOf(t, "lax"), []);
});

const ORDER = { id: 1, coupon: "A" };
const AS_JSON = [undefined, JSON.stringify(ORDER)];
const AS_AVRO = [1, "\x02\x02A"];
const formOf = ({ schemaVersion, payload }) => [schemaVersion, Buffer.from(payload).toString()];
const enforce = (topic, ...flags) => ctl("topics", "set-validation-policy", topic, "--policy", "enforce", ...flags);

test("a running producer follows a switch to enforce, in order", async (t) => {
  const client = await connectAs(t, "running", "producer", "consumer");
  for (const [method, ...flags] of [["publish"], ["submit", "--enable-payload-validation"]]) {
    await createQueue(method, "warn");
    const messages = await client.subscribe(method, "all");
    await client[method](method, ORDER);
    await enforce(method, ...flags);
    const mismatch = assert.rejects(client[method](method, {}), /does not match version 1/);
    const ids = await Promise.all(range(1200).map(() => client[method](method, ORDER)));
    await mismatch;
    assert.deepEqual(
      ids,
      range(1200).map((index) => `/default/${method}@${index + 1}`),
    );
    for (const form of [AS_JSON, AS_AVRO]) assert.deepEqual(formOf(await messages.receive()), form);
  }
  assert.deepEqual(await denialsOf(t, "running"), []);
});

test("named tasks, children and successors follow a switch to enforce", async (t) => {
  const client = await connectAs(t, "following", "producer", "consumer");
  const calls = {
    spawn: (ctx) => ctx.spawn("child", "spawn", ORDER),
    defer: (ctx) => ctx.defer("child", "defer", ORDER),
    ack: (ctx) => ctx.submitWithAck("ack", ORDER),
  };
  const parent = workflow("switching", { retries: 0 }, async (ctx) => void (await calls[ctx.data](ctx)));
  await client.working(parent);
  const send = async (topic, taskName) => {
    if (topic === "named") await client.submit(topic, ORDER, { taskName });
    else if (topic === "signalled") await client.signal(named(topic, taskName), "go", 1, { start: ORDER });
    else await client.result(await client.submit(parent, topic));
  };
  for (const topic of ["named", "signalled", ...Object.keys(calls)]) {
    await createQueue(topic, "warn");
    const messages = await client.subscribe(topic, "workers");
    await send(topic, "first");
    assert.deepEqual(formOf(await messages.receive()), AS_JSON, topic);
    await enforce(topic);
    await send(topic, "second");
    assert.deepEqual(formOf(await messages.receive()), AS_AVRO, topic);
  }
  await createQueue("chain", "warn");
  const link = workflow("chain", { retries: 0 }, async (ctx) => {
    if (ctx.data.id === 1) return formOf(ctx);
    await enforce("chain");
    return ctx.continueWith(ORDER);
  });
  await client.working(link);
  assert.deepEqual(await client.result(await client.submit(link, { id: 0 })), AS_AVRO);
});

test("a producer keeps the subject that it has learned when the policy is relaxed", async (t) => {
  await createQueue("relaxed", "enforce");
  const client = await connectAs(t, "relaxed", "producer", "consumer");
  const order = { id: 1, coupon: "A" };
  const messages = await client.subscribe("relaxed", "all");
  await client.publish("relaxed", order, { schemaVersion: 1 });
  await ctl("topics", "set-validation-policy", "relaxed", "--policy", "warn");
  // After a refusal, the next message looks up the schema again.
  await assert.rejects(client.publish("relaxed", {}, { schemaVersion: 1 }), /does not match version 1/);
  for (const schemaVersion of [1, ">=1", undefined]) await client.publish("relaxed", order, { schemaVersion });
  for (const version of [1, 1, 1, undefined]) assert.equal((await messages.receive()).schemaVersion, version);
  assert.deepEqual(await denialsOf(t, "relaxed"), []);
});

test("workflows that spawn and continue without a schema leave no denial", async (t) => {
  const client = await connectAs(t, "flows", "producer", "consumer");
  const parent = workflow("parents", async (ctx) =>
    ctx.data ? ctx.join(await ctx.spawn("child", "children", 1)) : ctx.continueWith(true),
  );
  await client.working([parent, worker("children", (ctx) => ctx.data + 1)]);
  assert.equal(await client.result(await client.submit(parent, false)), 2);
  assert.deepEqual(await denialsOf(t, "flows"), []);
});
