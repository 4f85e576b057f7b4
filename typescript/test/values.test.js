// Data, options and the test context, without a broker.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Client, InvalidPayload, LeaseLost, NoResponder, Refused, worker } from "danube-tasks";
import { TestContext } from "danube-tasks/testing";

// Its submits return the message in place of an id.
const client = new Client("127.0.0.1:0", {
  fetch: async (_, { body }) =>
    body
      ? Response.json({ results: JSON.parse(body).messages.map((id) => ({ id })) })
      : new Response(null, { status: 404 }),
});
const attribute = async (name, options) => (await client.submit("jobs", null, options)).attributes[`x-danube-${name}`];

test("durations, times and rates have the forms of the command line", async () => {
  for (const [dedupWindow, ms] of [
    [1.5, 1500],
    ["30", 30e3],
    ["5 min", 300e3],
    ["1h 30m", 5400e3],
    ["1.1h", 3960e3],
    ["PT1M", 60e3],
    [0.0001, 1],
    [-1, 0],
  ]) {
    assert.equal(await attribute("dedup-window-ms", { dedupWindow }), String(ms));
  }
  assert.equal(await attribute("delay-ms", { delay: "1h" }), "3600000");
  assert.equal(await attribute("delay-ms", { at: "+1h" }), "3600000");
  assert.equal(await attribute("expires-in-ms", { expires: "+1h" }), "3600000");
  assert.equal(await attribute("expires-in-ms", { expires: "1h" }), "3600000");
  assert.equal(await attribute("expires-in-ms", { expires: "2027-03-01" }), undefined);
  const time = new Date(Date.UTC(2027, 2, 1));
  for (const at of [time, "2027-03-01", "2027-03-01 00:00", "2027-03-01T02:00:00+02:00"])
    assert.equal(await attribute("deliver-at-ms", { at }), String(time.getTime()));
  for (const [rate, stored] of [
    ["10/s", "10/s"],
    ["10/min", "10/60000ms"],
    ["0.5/s", "1/2000ms"],
    ["5 per 2 hours", "5/7200000ms"],
  ])
    assert.equal(await attribute("rate", { rate }), stored);
});

test("bad arguments are refused before anything is sent", async () => {
  for (const delay of ["", "soon", "5M", "P1M", "1 year", "-5s", "5s!", NaN, Infinity, new Date()])
    await assert.rejects(client.submit("jobs", null, { delay }), RangeError);
  for (const at of ["2027-02-30", "tomorrow", 5, new Date(NaN)])
    await assert.rejects(client.submit("jobs", null, { at }), RangeError);
  for (const options of [{ dedup_window: 1 }, { attributes: { n: 1 } }, "high"])
    await assert.rejects(client.submit("jobs", null, options), TypeError);
  for (const data of [NaN, 1n, String, [Promise.resolve()]])
    await assert.rejects(client.submit("jobs", data), TypeError);
  for (const topic of ["", "a/../b"]) await assert.rejects(client.submit(topic), Refused);
  await assert.rejects(client.result("jobs"), Refused);
  await assert.rejects(client.working(String), TypeError);
  await assert.rejects(client.subscribe("jobs", "s", { type: "unknown" }), RangeError);
  for (const options of [{ concurrency: 0 }, { retries: 0.5 }, { timeout: 0 }, { backoff: -1 }])
    assert.throws(() => worker("jobs", options, String), RangeError);
  assert.throws(() => worker("jobs", { dataType: {} }, String), TypeError);
  assert.throws(() => worker("jobs", String, {}), TypeError);
  assert.throws(() => new Client({ token: "t" }), TypeError);
});

test("collections and nested bytes keep their content", () => {
  const data = [new Set([1]), new Map([["a", 1]]), Buffer.from("hi"), Float32Array.of(0.5), new Date(0)];
  assert.deepEqual(new TestContext(data).data, [[1], { a: 1 }, "aGk=", [0.5], "1970-01-01T00:00:00.000Z"]);
});

test("with `bigints`, numbers are read exactly, unless the declared type takes only a number", async () => {
  const options = { attributes: { "content-type": "application/json" }, bigints: true };
  const received = (text) => new TestContext(Buffer.from(text), options);
  const text = '[NaN, -Infinity, 9007199254740993, 1152921504606847000, "NaN, 9007199254740993", 0.12345678901234567]';
  const expected = [NaN, -Infinity, 2n ** 53n + 1n, 2 ** 60, "NaN, 9007199254740993", 0.12345678901234566];
  assert.deepEqual(received(text).data, expected);
  for (const bad of ["{NaN: 1}", "[-NaN]", "[09007199254740993]", '["NaN'])
    assert.throws(() => received(bad).data, InvalidPayload);
  const halve = worker("jobs", { dataType: ({ id }) => id / 2 }, (ctx) => ctx.data);
  assert.equal(await halve(received('{"id": 9007199254740993}')), 2 ** 52);
  await assert.rejects(client.submit(halve, { id: 2n ** 53n + 1n }), InvalidPayload);
});

test("keys that become one are refused, except in a checkpoint", async () => {
  const twins = new Map().set("17", "old").set(17, "new");
  await assert.rejects(client.submit("jobs", twins), /would both arrive/);
  const ctx = new TestContext();
  await ctx.progress("saving", { checkpoint: twins });
  assert.deepEqual(ctx.checkpoint, { 17: "new" });
});

test("a payload is decoded by its content type, which it keeps when it is forwarded", async () => {
  const labelled = (data, type) => new TestContext(data, { attributes: { "content-type": type } });
  assert.equal(labelled(Buffer.from([233]), "text/plain; charset=ISO-8859-1").data, "é");
  assert.deepEqual(labelled(Buffer.from("\ufeff[1]"), "application/ld+json").data, [1]);
  assert.deepEqual(labelled({ a: 1 }, "image/png").data, { a: 1 });
  assert.deepEqual(
    ["12", "a"].map((text) => labelled(Buffer.from(text), "").data),
    [12, "a"],
  );
  assert.throws(() => labelled(Buffer.from("{"), "application/json").data, InvalidPayload);
  assert.equal(
    (await client.submit("jobs", new TestContext([1]).payload)).attributes["content-type"],
    "application/json",
  );
});

test("a test context records calls and gives replies", async () => {
  const ctx = new TestContext("7", { replies: { price: 3 }, checkpoint: 1 });
  const total = worker("jobs", { dataType: { parse: Number } }, async (ctx) => {
    await ctx.progress("adding", { checkpoint: ctx.checkpoint + 1 });
    return ctx.data + (await ctx.request("price", "tea", { timeout: 1, key: "k" }));
  });
  assert.deepEqual([await total(ctx), ctx.checkpoint, ctx.statuses], [10, 2, ["adding"]]);
  assert.deepEqual(ctx.submitted, [{ topic: "price", data: "tea", options: { key: "k" } }]);
  await assert.rejects(ctx.request("other"), NoResponder);
  await assert.rejects(ctx.park("why"), { name: "Parked", reason: "why" });
  await assert.rejects(ctx.progress("big", { checkpoint: new Uint8Array(65_537) }), RangeError);
  await assert.rejects(total(new TestContext("7", { cancelled: true })), LeaseLost);
  assert.deepEqual([ctx.resumed, new TestContext(0, { answer: null }).resumed], [false, true]);
});
