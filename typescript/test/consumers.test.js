// Named consumers: subscription types, their failures, reply topics and worker names.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { test } from "node:test";
import { NoResponder, Refused, TimeoutError, worker } from "danube-tasks";
import { CLI, connect, launch, puppet, range, sharedBroker, until } from "./support.js";

const broker = await sharedBroker();
const describe = (topic) => broker.ctl("topics", "describe", topic);

async function take(messages, count) {
  const taken = [];
  while (taken.length < count) {
    const message = await messages.receive({ timeout: 60 });
    assert.equal(await message.ack(), true);
    taken.push(message.data);
  }
  return taken;
}

async function post(path, body) {
  const response = await fetch(`${broker.url}/v1/topics/default/${path}`, {
    method: "POST",
    body: JSON.stringify(body),
  });
  return { status: response.status, ...(await response.json()) };
}

test("an exclusive subscription has one consumer until that is closed", async (t) => {
  const client = connect(t, broker);
  const open = () => client.subscribe("alone", "s", { type: "exclusive", prefetch: 3 });
  const first = await open();
  await assert.rejects(open(), Refused);
  await Promise.all(range(20).map((number) => client.publish("alone", number)));
  const head = await take(first, 7);
  await first.close();
  assert.deepEqual([...head, ...(await take(await open(), 13))], range(20));
});

test("a standby takes over from a killed consumer", async (t) => {
  const client = connect(t, broker);
  const program = `import { Client } from "danube-tasks";
    const messages = await new Client(process.argv[1]).subscribe("pair", "s", { type: "failover" });
    console.log("attached");
    for await (const { data } of messages) console.log("got", data);`;
  const active = launch(t, ["--input-type=module", "-e", program, broker.url]);
  await active.prints("attached");
  const standby = await client.subscribe("pair", "s", { type: "failover" });
  await Promise.all(range(4).map((number) => client.publish("pair", number)));
  await active.prints("got 0");
  await assert.rejects(standby.receive({ timeout: 1 }), TimeoutError);
  active.child.kill("SIGKILL");
  assert.deepEqual(await take(standby, 4), range(4));
});

test("a silent consumer is detached, and a busy one is not", async (t) => {
  const client = connect(t, broker);
  const busy = await client.subscribe("silent", "busy", { type: "exclusive", prefetch: 1 });
  await client.publish("silent", 1);
  const silent = { subscription: "s", consumer: "c", type: "failover", position: "latest" };
  const { handle } = await post("silent:attach", silent);
  const standby = await client.subscribe("silent", "s", { type: "failover" });
  await client.publish("silent", 2);
  assert.deepEqual(await take(standby, 1), [2]);
  assert.equal((await post("silent:receive", { handle })).status, 404);
  const message = await busy.receive();
  assert.deepEqual([message.data, message.attempt, await message.ack()], [1, 1, true]);
});

test("a lost response leaves no gap", async (t) => {
  let losses = 1;
  const lossy = async (url, init) => {
    const response = await fetch(url, init);
    if (url.endsWith(":receive") && losses-- > 0) throw new Error("lost");
    return response;
  };
  const client = connect(t, broker, { fetch: lossy });
  const messages = await client.subscribe("lossy", "s", { type: "exclusive", prefetch: 2 });
  await Promise.all(range(6).map((number) => client.publish("lossy", number)));
  assert.deepEqual(await take(messages, 6), range(6));
});

test("a handle is valid only on its topic, and with the right count", async (t) => {
  const client = connect(t, broker);
  const attach = { subscription: "s", consumer: "c", create_as: "reliable" };
  assert.equal((await post("raw:attach", { ...attach, consumer: "" })).status, 400);
  assert.equal((await post("raw:attach", { ...attach, create_as: null })).status, 404);
  const { handle } = await post("raw:attach", attach);
  await Promise.all([client.publish("raw", 1), client.publish("other", 1)]);
  assert.equal((await post("other:receive", { handle })).status, 404);
  assert.equal((await post("raw:receive", { handle, max: 1001 })).status, 400);
  assert.equal((await post("raw:receive", { handle, wait_ms: 60_000 })).messages[0].text, "1");
  assert.equal((await post("raw:receive", { handle, received: 0 })).status, 404);
});

test("each key stays with one consumer, on all partitions", async (t) => {
  const client = connect(t, broker);
  await broker.ctl("topics", "create", "parts", "--intent", "event_stream", "--partitions", "3");
  const seen = [];
  const loops = [];
  for (const index of range(2)) {
    const messages = await client.subscribe("parts", "s", { type: "key_shared", prefetch: 4 });
    const consume = async () => {
      for await (const message of messages) if (await message.ack()) seen.push([index, message.key]);
    };
    loops.push(consume());
  }
  await Promise.all(range(120).map((number) => client.publish("parts", number, { key: `k${number % 40}` })));
  await until(() => seen.length === 120);
  assert.deepEqual([new Set(seen.map(String)).size, new Set(seen.map(([index]) => index)).size], [40, 2]);
  await Promise.all([client.close(), ...loops]);
});

test("a start offset needs the name of its partition", async (t) => {
  const client = connect(t, broker);
  await broker.ctl("topics", "create", "offsets", "--intent", "task_queue", "--partitions", "2");
  for (const data of ["skipped", "first"]) await client.submit("offsets-part-1", data);
  for (const topic of ["offsets", "/default/*"]) {
    await assert.rejects(client.subscribe(topic, "s", { start: 1 }), /each with its own offsets/);
    await assert.rejects(puppet(client, topic, { start: 1 }), /each with its own offsets/);
  }
  assert.deepEqual(await take(await client.subscribe("offsets-part-1", "s", { start: 1 }), 1), ["first"]);
});

test("a consumer of a pattern follows new topics, and outlives deleted ones", async (t) => {
  const client = connect(t, broker);
  await client.submit("/default/tree/a", "old");
  const messages = await client.subscribe("/default/tree/*", "s", { type: "exclusive", start: "latest" });
  await client.submit("/default/tree/a", "a");
  assert.deepEqual(await take(messages, 1), ["a"]);
  await broker.ctl("topics", "delete", "/default/tree/a", "--yes");
  await client.submit("/default/tree/b", "b");
  assert.deepEqual(await take(messages, 1), ["b"]);
});

for (const type of ["shared", "exclusive"]) {
  test(`${type}: a pattern covers topics that store nothing, and starts where each topic would`, async (t) => {
    const client = connect(t, broker);
    const [live, log, queue] = ["live", "log", "queue"].map((name) => `/default/mixed-${type}/${name}`);
    await broker.ctl("topics", "create", live, "--intent", "realtime");
    await client.publish(log, "old");
    await client.submit(queue, "queued");
    const messages = await client.subscribe(`/default/mixed-${type}/*`, "s", { type });
    await Promise.all([client.publish(live, "live"), client.publish(log, "new")]);
    assert.deepEqual((await take(messages, 4)).sort(), ["live", "new", "old", "queued"]);
    await broker.ctl("topics", "create", `${live}2`, "--intent", "realtime");
    await until(async () => (await (await fetch(`${broker.url}/v1/topics${live}2:probe`)).json()).has_consumers);
    await client.publish(`${live}2`, "later");
    assert.deepEqual(await take(messages, 1), ["later"]);
  });
}

test("a worker recognizes a topic that stores nothing, whatever the error's text", async (t) => {
  const reworded = async (url, init) => {
    const response = await fetch(url, init);
    if (response.ok) return response;
    const { error } = await response.json();
    return Response.json({ error: { ...error, message: "refused" } }, { status: response.status });
  };
  const client = connect(t, broker, { fetch: reworded });
  for (const [topic, ...flags] of [["unstored"], ["unstored-split", "--partitions", "2"]]) {
    await broker.ctl("topics", "create", topic, "--intent", "realtime", ...flags);
    await client.working(worker(topic, { subscription: "s" }, () => 7));
    assert.equal(await client.request(topic), 7);
  }
});

test("workers that share child processes serve a topic that stores nothing, without idempotency keys", async (t) => {
  const client = connect(t, broker);
  await broker.ctl("topics", "create", "unstored-pooled", "--intent", "realtime");
  writeFileSync(
    "unstored.mjs",
    `import { worker } from "danube-tasks";
    export const unstored = worker("unstored-pooled", { subscription: "s" }, (ctx) => (ctx.data ? ctx.idempotencyKey : 7));
    export const stored = worker("stored-pooled", () => 8);`,
  );
  await launch(t, [CLI, "worker", "unstored.mjs", "--processes", "1", "--url", broker.url]).prints(" started on ");
  await until(
    async () => (await (await fetch(`${broker.url}/v1/topics/default/unstored-pooled:probe`)).json()).has_consumers,
  );
  assert.equal(await client.request("unstored-pooled"), 7);
  await assert.rejects(client.request("unstored-pooled", true), /no idempotency key, because its topic stores nothing/);
});

test("only tasks and workers create a task queue, and consumers end with their topic", async (t) => {
  const client = connect(t, broker);
  await client.publish("published");
  const messages = await client.subscribe("subscribed", "s");
  const { working } = await puppet(client, "worked");
  for (const topic of ["published", "subscribed"])
    assert.doesNotMatch(await describe(topic), /task_queue|Non.?Reliable/i);
  assert.match(await describe("worked"), /task_queue/);
  for (const topic of ["subscribed", "worked"]) await broker.ctl("topics", "delete", topic, "--yes");
  await assert.rejects(messages.receive({ timeout: 60 }), Refused);
  await assert.rejects(working.ended, Refused);
});

test("replies come by their topic, and a stopped worker is no responder", async (t) => {
  const client = connect(t, broker);
  await broker.ctl("topics", "create", "fast", "--intent", "realtime");
  await broker.ctl("topics", "create", "split", "--intent", "task_queue", "--partitions", "2");
  const handler = ({ data, attributes }) =>
    data === "large" ? new Uint8Array(2 << 20) : (data ?? attributes["x-danube-reply-to"]);
  for (const topic of ["echo", "fast", "split"]) {
    const start = () => client.working(worker(topic, { subscription: "workers", concurrency: 8 }, handler));
    const [first, second] = [await start(), await start()];
    assert.deepEqual(await Promise.all(range(50).map((number) => client.request(topic, number))), range(50));
    await first.close();
    assert.equal(await client.request(topic), `/default/${topic}-replies`);
    assert.equal(await client.request(topic, null, { replyTopic: "mine" }), "/default/mine");
    assert.equal((await client.request(topic, "large")).length, 2 << 20);
    await second.close();
    await assert.rejects(client.request(topic), NoResponder, topic);
  }
  assert.match(await describe("mine"), /Non.?Reliable/i);
});

test("a caller may ask for the reply as the result", async (t) => {
  const client = connect(t, broker);
  await client.working(worker("stored", { storeResult: false }, () => 7));
  assert.equal(
    await client.result(await client.submit("stored", 1, { attributes: { "x-reply-as-result": "true" } })),
    7,
  );
});

test("a worker has a name, and a task shows the process that has it", async (t) => {
  assert.equal(worker("named", range).name, "range");
  const client = connect(t, broker);
  const puppets = [await puppet(client, "named"), await puppet(client, "named")];
  await Promise.all(range(2).map(() => client.submit("named")));
  const names = new Set();
  for (const ctx of await Promise.all(puppets.map(({ next }) => next()))) {
    const name = (await client.get(ctx.id)).worker;
    assert.match(name, new RegExp(`-${process.pid}-[0-9a-f]{6}$`));
    assert.ok((await broker.ctl("tasks", "list", "--topic", "named")).includes(name));
    ctx.finish(1);
    await client.result(ctx.id);
    assert.equal((await client.get(ctx.id)).history[0].worker, name);
    names.add(name);
  }
  assert.equal(names.size, 2);
});
