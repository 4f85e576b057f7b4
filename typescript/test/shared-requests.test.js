// Concurrent submits to several queues, which share requests.

import assert from "node:assert/strict";
import { test } from "node:test";
import { connect, range, sharedBroker, until } from "./support.js";

const broker = await sharedBroker();
const fault = (kind) => ({ error: { kind, message: kind } });
const stored = ({ messages }) => ({ results: messages.map(() => ({ id: "stored" })) });
const fromProxy = (status) => new Response("", { status, headers: { server: "gateway" } });

/** Stops the client's clock, so that no queue counts as slow on a busy machine. */
function stopClock(t) {
  // A whole number, so that a step of exactly a limit is not rounded to less.
  const clock = { now: Math.ceil(performance.now()) };
  t.mock.method(performance, "now", () => clock.now);
  return clock;
}

/**
 * Returns a client of a mock broker, after one submit to each of `queues`. `sent` lists each later request as
 * `QUEUE@SEQUENCE` for each of its batches. `answer` may return a response in place of success.
 */
async function mocked(t, queues, answer = () => undefined) {
  const clock = stopClock(t);
  const sent = [];
  let isReady = false;
  const mock = async (url, { body, signal }) => {
    if (url.endsWith(":schema?for=producer")) return Response.json(fault("not_found"), { status: 404 });
    const isShared = url.endsWith("/v1/publish");
    const entries = isShared ? JSON.parse(body).entries : [{ topic: url.slice(0, -6), batch: JSON.parse(body) }];
    const request = entries.map(({ topic, batch }) => `${topic.split("/").pop()}@${batch.sequence}`).join(" ");
    if (isReady) sent.push(request);
    const results = entries.map(({ batch }) => stored(batch));
    return (
      (isReady && (await answer(request, isShared, signal))) ||
      Response.json(isShared ? { entries: results } : results[0])
    );
  };
  const client = connect(t, { url: "http://127.0.0.1:1" }, { fetch: mock });
  for (const queue of queues) await client.submit(queue);
  isReady = true;
  /** Submits concurrently, and returns the requests that this has caused. */
  const round = async (names = queues, data = null) => {
    await Promise.all(names.map((queue) => client.submit(queue, data)));
    return sent.splice(0);
  };
  return { client, clock, sent, round };
}

test("shared submits are stored once and in order through a lost response", async (t) => {
  stopClock(t);
  await broker.ctl("topics", "create", "split", "--intent", "task_queue", "--partitions", "1");
  const queues = ["first", "second", "split"];
  let lose = false;
  const lost = [];
  const lossy = async (url, init) => {
    const response = await fetch(url, init);
    if (!lose || !url.endsWith("/v1/publish")) return response;
    lose = false;
    lost.push((await response.json()).entries.length);
    return fromProxy(502);
  };
  const client = connect(t, broker, { fetch: lossy });
  for (const queue of queues) await client.submit(queue);
  const submitFive = async (queue, from) => {
    const ids = await Promise.all(range(5).map(() => client.submit(queue)));
    assert.deepEqual(
      ids.map((id) => Number(id.split("@")[1])),
      range(5).map((number) => from + number),
    );
  };
  const round = (from) => Promise.all(queues.map((queue) => submitFive(queue, from)));
  await round(1);
  lose = true;
  await round(6);
  await round(11);
  assert.deepEqual(lost, [3]);
});

test("only concurrent submits share a request, which has one batch of a queue and 1,000 tasks", async (t) => {
  const { client, round } = await mocked(t, ["a", "b", "c"]);
  assert.deepEqual(await round(["a"]), ["a@2"]);
  assert.deepEqual(await round(["a", "b", "a", "c"]), ["a@3 b@2 c@2"]);
  assert.deepEqual(await round([...Array(999).fill("a"), "b", "c"]), ["a@5 b@3", "c@3"]);
  const published = client.publish("b");
  assert.deepEqual(await round(["a", "c"]), ["b@1", "a@1004 c@4"]);
  await published;
});

test("a refused entry fails alone, and a slow queue gets its own requests until it is fast", async (t) => {
  let entries = [stored({ messages: [1] }), fault("retry"), fault("denied")];
  let slowMs = 1000;
  const { client, clock, sent, round } = await mocked(t, ["a", "b", "c"], (request, isShared) => {
    if (isShared) return entries && Response.json({ entries });
    if (request.startsWith("b")) clock.now += slowMs;
  });
  const submits = ["a", "b", "c"].map((queue) => client.submit(queue).catch(({ kind }) => kind));
  assert.deepEqual(await Promise.all(submits), ["stored", "stored", "denied"]);
  assert.deepEqual(sent.splice(0), ["a@2 b@2 c@2", "b@2"]);
  entries = undefined;
  await round(["c"]);
  slowMs = 0;
  assert.deepEqual(await round(), ["b@3", "a@3 c@4"]);
  assert.deepEqual(await round(), ["a@4 b@4 c@5"]);
});

test("queues that hang leave requests for the others", async (t) => {
  const hanging = range(70).map((number) => `q${number}`);
  const { client, sent, round } = await mocked(t, [...hanging, "a", "b"], (request, isShared, signal) => {
    if (!request.startsWith("q")) return undefined;
    if (isShared) return Response.json({ entries: hanging.map(() => fault("retry")) });
    // A request that outlived its client would keep the process alive until its timeout.
    return new Promise((_, reject) => signal.addEventListener("abort", () => reject(signal.reason)));
  });
  for (const queue of hanging) client.submit(queue).catch(() => {});
  await until(() => sent.length > 48);
  assert.equal((await round(["a", "b"])).pop(), "a@2 b@2");
});

for (const [name, refusal] of Object.entries({
  "the broker": () => Response.json(fault("invalid"), { status: 400 }),
  "a proxy": () => fromProxy(403),
  "a mock that knows only :batch": () => Response.json({ results: [] }),
})) {
  test(`batches go alone and unchanged if ${name} refuses the route, which is tried again later`, async (t) => {
    const { client, clock, round } = await mocked(t, ["a", "b"], (_, isShared) => isShared && refusal());
    assert.deepEqual((await round()).sort(), ["a@2", "a@2 b@2", "b@2"]);
    assert.deepEqual(await round(), ["a@3", "b@3"]);
    clock.now += 1500;
    assert.equal((await round())[0], "a@4 b@4");
    clock.now += 1500;
    assert.deepEqual(await round(), ["a@5", "b@5"]);
    assert.deepEqual(client.logged, []);
  });
}

test("a shared request that a proxy refuses for its size is split", async (t) => {
  const tooLarge = (request) => request.split(" ").length > 2 && fromProxy(413);
  const { round } = await mocked(t, ["a", "b", "c", "d"], tooLarge);
  assert.deepEqual(await round(undefined, "x".repeat(1000)), ["a@2 b@2 c@2 d@2", "a@2 b@2", "c@2 d@2"]);
});
