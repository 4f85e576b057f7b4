// The default for large integers. Its warning comes once in a process, so it has a file of its own.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Client, worker } from "danube-tasks";
import { TestContext } from "danube-tasks/testing";
import { sharedBroker } from "./support.js";

const broker = await sharedBroker();

test("a large integer is rounded by every route, with one warning in a process", async () => {
  const warnings = [];
  const logger = { info() {}, error() {}, warn: (message) => warnings.push(message) };
  const rounding = new Client(broker.url, { logger, timeout: 120 });
  const large = 2n ** 53n + 1n;
  const seen = [];
  const echo = worker("integers", async (ctx) => {
    await ctx.progress(undefined, { checkpoint: large });
    seen.push(ctx.data, ctx.checkpoint);
    return large;
  });
  try {
    await rounding.working(echo);
    const task = await rounding.submit(echo, large);
    seen.push(await rounding.result(task), (await rounding.get(task)).result);
    seen.push(await rounding.request(echo, large, { timeout: 120 }), new TestContext(large).data);
    const subscription = await rounding.subscribe("integers", "reader", { start: "earliest" });
    seen.push((await subscription.receive()).data);
  } finally {
    await rounding.close();
  }
  assert.deepEqual(seen, Array(9).fill(2 ** 53));
  assert.equal(warnings.filter((message) => message.includes("`bigints: true`")).length, 1);
});
