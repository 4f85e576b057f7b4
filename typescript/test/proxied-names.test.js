// Task names behind a proxy that decodes and normalizes paths, as nginx does when it strips a prefix.

import assert from "node:assert/strict";
import { posix } from "node:path";
import { test } from "node:test";
import { worker } from "danube-tasks";
import { connect, sharedBroker } from "./support.js";

const broker = await sharedBroker();
const NAMES = ["a", "b", "a/b", "a//b", "a/../b", "a/./b", "user:42", "a:steps", "a:cancel", "50% +&?#ü`\\"];

function normalized(url) {
  const { origin, pathname, search } = new URL(url);
  const path = posix.normalize(decodeURIComponent(pathname)).replace(/[%?#\\ ]/g, encodeURIComponent);
  return origin + path + search;
}

/** Starts a task for each name, which emits and returns its name and the signal that it gets. */
async function startAll(t, topic) {
  const direct = connect(t, broker);
  const queue = worker(topic, async (ctx) => {
    const seen = [ctx.taskName, await ctx.wait("go")];
    await ctx.emit(seen);
    return seen;
  });
  await direct.working(queue);
  for (const taskName of NAMES) await direct.submit(queue, null, { taskName });
  return queue;
}

async function assertReaches(client, queue, name) {
  await client.signal(queue.named(name), "go", name);
  assert.deepEqual(await client.result(queue.named(name)), [name, name]);
  const emitted = [];
  for await (const { data } of client.output(queue.named(name))) emitted.push(...data);
  assert.deepEqual(emitted, [[name, name]]);
}

test("a name selects its own task behind a proxy that normalizes paths", async (t) => {
  const queue = await startAll(t, "proxied");
  const client = connect(t, broker, { fetch: (url, request) => fetch(normalized(url), request) });
  for (const name of NAMES.toReversed()) await assertReaches(client, queue, name);
});
