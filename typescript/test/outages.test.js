// Killed brokers, lost responses and lost leases.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { LeaseLost, ResponderLost, worker } from "danube-tasks";
import { connect, localBroker, puppet, range, sharedBroker, until } from "./support.js";

const broker = await sharedBroker();

test("a killed broker's ports stay reserved for its restart", { skip: process.platform !== "linux" }, async (t) => {
  const unused = await localBroker();
  t.after(() => unused.close());
  await unused.kill();
  const sockets = readFileSync("/proc/net/tcp", "utf8");
  for (const url of [unused.url, unused.grpcUrl]) {
    const port = Number(new URL(url).port).toString(16).toUpperCase().padStart(4, "0");
    assert.match(sockets, new RegExp(`^ *\\d+: \\w+:${port} `, "m"));
  }
  await unused.start();
});

test("a running task, a submit and a result wait survive a killed broker", async (t) => {
  const client = connect(t, broker);
  const { next, started } = await puppet(client, "killed", { concurrency: 2 });
  const result = client.result(await client.submit("killed", "before"));
  const ctx = await next();
  await broker.kill();
  const submitted = client.submit("killed", "during");
  ctx.finish("finished during the outage");
  await broker.start();
  assert.equal(await result, "finished during the outage");
  assert.equal((await next()).id, await submitted);
  assert.deepEqual([ctx.cancelled, started, (await client.get(ctx.id)).attempts], [false, [], 1]);
});

test("a busy worker that has not pulled since a restart still counts as a responder", async (t) => {
  const client = connect(t, broker);
  const { next } = await puppet(client, "busy");
  await client.submit("busy");
  await next();
  await broker.kill();
  await broker.start();
  await client.get("busy@0");
  assert.deepEqual(await (await fetch(`${broker.url}/v1/topics/default/busy:probe`)).json(), {
    has_consumers: true,
    result_subscription: "workers",
    needs_subscription: false,
    expires_requests: true,
  });
});

test("a lease is renewed while its handler runs", async (t) => {
  const client = connect(t, broker);
  const task = await client.submit("renewed");
  await (await puppet(client, "renewed")).next();
  const deadlines = new Set();
  const deadline = async () => (await (await fetch(`${broker.url}/v1/tasks${task}`)).json()).until;
  await until(async () => deadlines.add(await deadline()) && Math.max(...deadlines) - Math.min(...deadlines) > 3000);
  assert.equal((await client.get(task)).attempts, 1);
});

test("a worker that is cut off aborts its task, and the next attempt's result counts", async (t) => {
  let cutsOff = false;
  let isCutOff = false;
  // Only the last renewal before the cut gets a short lease, so that no other can expire.
  const cutting = async (url, init) => {
    if (isCutOff) throw new Error("cut off");
    if (!cutsOff || !init.body?.includes('"extend"')) return fetch(url, init);
    [cutsOff, isCutOff] = [false, true];
    return fetch(url, { ...init, body: init.body.replace(/"lease_ms":\d+/, '"lease_ms":1000') });
  };
  const isolated = connect(t, broker, { fetch: cutting });
  const client = connect(t, broker);
  const { next } = await puppet(isolated, "lost", { backoff: "1ms" });
  const lost = assert.rejects(client.request("lost", null, { timeout: 60 }), ResponderLost);
  const first = await next();
  cutsOff = true;
  await until(() => first.cancelled);
  assert.ok(first.signal.reason instanceof LeaseLost);
  await lost;
  const second = await (await puppet(client, "lost")).next();
  isCutOff = false;
  await assert.rejects(first.progress("late"), LeaseLost);
  second.finish("second");
  assert.deepEqual([second.attempt, await client.result(first.id)], [2, "second"]);
});

test("an ack whose response is lost keeps its result", async (t) => {
  let acks = 0;
  const lossy = async (url, init) => {
    const response = await fetch(url, init);
    return init.body?.includes('"ack"') && !acks++ ? new Response("Bad Gateway", { status: 502 }) : response;
  };
  const client = connect(t, broker, { fetch: lossy });
  const task = await client.submit("lossy");
  (await (await puppet(client, "lossy")).next()).finish("once");
  await until(() => acks >= 2);
  assert.equal(await client.result(task), "once");
});

test("events resume after a kill without a gap or a repeat", async (t) => {
  const client = connect(t, broker);
  await client.publish("followed", "a\n\ndata: b\u2028");
  const events = client.events("followed", { from: "earliest" });
  assert.equal((await events.next()).value.data, "a\n\ndata: b\u2028");
  await broker.kill();
  const next = events.next();
  await broker.start();
  await client.publish("followed", "second");
  assert.equal((await next).value.data, "second");
  assert.equal((await Promise.all([events.next(), client.close()]))[0].done, true);
});

test("events of a partitioned topic resume after a kill too", async (t) => {
  const client = connect(t, broker);
  await broker.ctl("topics", "create", "spread", "--intent", "event_stream", "--partitions", "3");
  const events = client.events("spread", { from: "earliest" });
  const passOn = async (numbers) => {
    for (const number of numbers) await client.publish("spread", number, { key: String(number) });
    const seen = [];
    while (seen.length < numbers.length) seen.push((await events.next()).value.data);
    assert.deepEqual(seen.toSorted(), numbers);
  };
  await passOn([0, 1, 2, 3]);
  await broker.kill();
  await broker.start();
  await passOn([4, 5, 6, 7]);
  await events.return();
});

test("a client tries its next address, and a timeout names the cause", async (t) => {
  const dead = await localBroker();
  await dead.close();
  assert.equal(await connect(t, { url: [dead.url, broker.url] }).submit("second"), "/default/second@0");
  const client = connect(t, broker, { timeout: "200ms", token: () => Promise.reject(new Error("vault is sealed")) });
  await assert.rejects(client.get("second@0"), { name: "TimeoutError", message: /vault is sealed/ });
});

test("a worker whose token function hangs can be stopped", async (t) => {
  const stop = new AbortController();
  const client = connect(t, broker, { token: () => new Promise(() => stop.abort()) });
  await assert.doesNotReject(client.serve(worker("tokenless", String), { signal: stop.signal }));
});

test("events continue with a new token when the last has expired", async (t) => {
  const tokens = ["old", "new"];
  const expired = 'event: error\ndata: {"error": {"kind": "unauthenticated", "message": "expired"}}\n\n';
  const client = connect(t, broker, {
    token: () => tokens.shift(),
    fetch: async (url, { headers }) => (headers.authorization === "Bearer old" ? new Response(expired) : fetch(url)),
  });
  await connect(t, broker).publish("expiring", "seen");
  assert.equal((await client.events("expiring", { from: 0 }).next()).value.data, "seen");
});

test("a stalled queue does not hold up the reports of another, and waiting reports are merged", async (t) => {
  const sent = [];
  let isStalled = true;
  const stalling = async (url, init) => {
    if (isStalled && init.body?.includes('"stalls"')) await once(init.signal, "abort");
    sent.push(...(init.body?.match(/step \d+/g) ?? []));
    return fetch(url, init);
  };
  const client = connect(t, broker, { fetch: stalling });
  const [stalled, healthy] = await Promise.all(
    ["stalled", "healthy"].map(async (topic) => {
      await client.submit(topic);
      return (await puppet(client, topic, { lease: topic === "stalled" ? "4s" : "2 min" })).next();
    }),
  );
  // The short lease gives this request a short timeout. On a busy machine, the lease may end before the test does.
  stalled.progress("stalls").catch((error) => assert.ok(error instanceof LeaseLost, error));
  await Promise.all(range(1000).map((step) => healthy.progress(`step ${step}`)));
  isStalled = false;
  assert.deepEqual([(await client.get(healthy.id)).status, ...new Set(sent)], ["step 999", "step 999"]);
});
