// The library on a broker of the previous release, because some applications upgrade it first. `soak upgrade` runs this.

import assert from "node:assert/strict";
import { test } from "node:test";
import { worker } from "danube-tasks";
import { connect, puppet, sharedBroker } from "./support.js";

const broker = await sharedBroker();
const HOUR_MS = 3_600_000;

test("a delay and an expiry hold", async (t) => {
  const client = connect(t, broker);
  const delayed = await client.submit("jobs", null, { delay: "2h" });
  const [{ until }] = JSON.parse(await broker.ctl("tasks", "get", delayed, "-o", "json")).tasks;
  assert.ok(until > Date.now() + HOUR_MS);
  const expired = await client.submit("jobs", null, { expires: 0 });
  await puppet(client, "jobs");
  await assert.rejects(client.result(expired, { timeout: 60 }), { type: "NotStartedInTime" });
});

test("a loop keeps the type of its subscription", async (t) => {
  const client = connect(t, broker);
  await broker.ctl("topics", "create", "orders", "--intent", "event_stream");
  await broker.ctl("topics", "create-subscription", "orders", "-s", "billing", "--type", "failover");
  await client.publish("orders", 7);
  const messages = await client.subscribe("orders", "billing");
  assert.equal((await messages.receive({ timeout: 60 })).data, 7);
  assert.match(await broker.ctl("topics", "describe", "orders"), /failover/i);
});

test("a worker on a pattern answers a request", async (t) => {
  const client = connect(t, broker);
  await broker.ctl("topics", "create", "/default/calls/double", "--intent", "task_queue");
  await client.working(worker("/default/calls/*", (ctx) => 2 * ctx.data));
  assert.equal(await client.request("/default/calls/double", 21, { timeout: 60, replyTopic: "replies" }), 42);
});
