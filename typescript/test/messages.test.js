// Publish, subscribe and events.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { test } from "node:test";
import { Refused, TimeoutError } from "danube-tasks";
import { taskId } from "danube-tasks/outbox";
import { connect, range, sharedBroker, until } from "./support.js";

const broker = await sharedBroker();

test("a message comes again after a nack or a close, and not after an ack", async (t) => {
  const client = connect(t, broker);
  const first = await client.subscribe("plain", "readers");
  await assert.rejects(first.receive({ timeout: "10ms" }), TimeoutError);
  await client.publish("plain", Buffer.from([255, 0]), { key: "k", attributes: { Colour: "red" } });
  assert.equal(await (await first.receive()).nack("later"), true);
  const released = await first.receive();
  await first.close();
  assert.equal(await released.ack(), false);
  const message = await (await client.subscribe("plain", "readers")).receive();
  assert.deepEqual(
    [message.data, message.key, message.attributes.Colour, message.attempt],
    [Uint8Array.of(255, 0), "k", "red", 2],
  );
  assert.equal(await message.ack(), true);
  assert.deepEqual(await client.tasks("plain"), []);
});

test("a subscription starts where it is told to, and events at the end", async (t) => {
  const client = connect(t, broker);
  await broker.ctl("topics", "create", "log", "--intent", "event_stream");
  await Promise.all(range(3).map((number) => client.publish("log", number)));
  for (const [name, start, expected] of [
    ["a", "earliest", 0],
    ["default", undefined, 0],
    ["b", 2, 2],
    ["c", "1h ago", 0],
    ["b", "earliest", 2],
  ]) {
    const messages = await client.subscribe("log", name, { start });
    assert.equal((await messages.receive()).data, expected);
    await messages.close();
  }
  let event;
  void client
    .events("log")
    .next()
    .then(({ value }) => (event = value));
  await until(async () => (await client.publish("log", "new")) && event);
  assert.equal(event.data, "new");
  await assert.rejects(client.events("missing").next(), { kind: "not_found" });
});

test("a key-shared subscription delivers one message of a key at a time", async (t) => {
  const client = connect(t, broker);
  const messages = await client.subscribe("keyed", "s", { type: "key_shared" });
  await Promise.all(["a1", "a2", "b1"].map((data) => client.publish("keyed", data, { key: data[0] })));
  const held = [await messages.receive(), await messages.receive()];
  assert.deepEqual(held.map(({ data }) => data).sort(), ["a1", "b1"]);
  await Promise.all(held.map((message) => message.ack()));
  assert.equal((await messages.receive()).data, "a2");
});

test("a topic that stores nothing takes messages and subscriptions, but no tasks", async (t) => {
  const client = connect(t, broker);
  await broker.ctl("topics", "create", "live", "--intent", "realtime");
  assert.match(await client.publish("live", 1), /^\/default\/live@/);
  await assert.rejects(client.submit("live", 1), Refused);
  const messages = await client.subscribe("live", "s", { prefetch: 4 });
  await Promise.all(range(50).map((number) => client.publish("live", number)));
  for (const number of range(49)) assert.equal((await messages.receive()).data, number);
  assert.equal(await (await messages.receive()).ack(), true);
});

test("the broker checks data against an enforced JSON Schema", async (t) => {
  const client = connect(t, broker);
  writeFileSync("order.json", '{"type": "object", "required": ["id"]}');
  await broker.ctl("schemas", "register", "order", "--schema-type", "json_schema", "--file", "order.json");
  await client.publish("orders", { id: 1 }, { schema: "order" });
  await broker.ctl("topics", "set-validation-policy", "orders", "--policy", "enforce", "--enable-payload-validation");
  await assert.rejects(client.publish("orders", {}), Refused);
  assert.equal(await client.publish("orders", { id: 2 }), "/default/orders@1");
});

test("a pattern may have a wildcard at any level", async (t) => {
  const client = connect(t, broker);
  const id = await client.publish("/default/deep/down");
  for (const [index, pattern] of ["/default/deep/**", "/default/*/down", "/*/deep/down"].entries()) {
    const messages = await client.subscribe(pattern, `pattern${index}`, { start: "earliest" });
    assert.equal((await messages.receive({ timeout: 60 })).id, id);
  }
});

test("a refusal has its reason code", async (t) => {
  const client = connect(t, broker);
  const tooLarge = { name: "Refused", reason: "message_too_large" };
  await broker.ctl("topics", "create", "narrow", "--intent", "task_queue");
  await broker.ctl("topics", "configure", "narrow", "--limit", "max_message_size=400");
  await assert.rejects(client.submit("narrow", new Uint8Array(500)), tooLarge);
  await assert.rejects(client.submit("narrow", new Uint8Array(500), { taskName: "a" }), tooLarge);
  await assert.rejects(client.submit("narrow", new Uint8Array(4 << 20)), tooLarge);
  const created = broker.ctl("topics", "create", "/missing/events", "-o", "json");
  await assert.rejects(created, ({ message }) => message.includes("missing") && !message.includes('{"error"'));
  await assert.rejects(client.publish("/missing/events", 1), { name: "Refused", reason: "other" });
});

test("the reason code of a refused outbox row is the one that ends its error", async () => {
  const lookUp = (error) => taskId({ query: async () => [{ error }] }, "0".repeat(32));
  await assert.rejects(lookUp("too large [reason: message_too_large]"), { reason: "message_too_large" });
  await assert.rejects(lookUp("too large"), (error) => error instanceof Refused && !error.reason);
});
