// The warning that a workflow uses the answer to one `ctx.park` again.

import assert from "node:assert/strict";
import { test } from "node:test";
import { workflow } from "danube-tasks";
import { connect, sharedBroker, untilState } from "./support.js";

const broker = await sharedBroker();
const pay = (ctx) => ctx.step("pay", () => null);
const wait = (ctx) => ctx.wait("message", { timeout: 0.001, default: null });
const sleep = (ctx) => ctx.sleep("pause", 0.001);
const ask = (ctx) => ctx.ask("sure", "Sure?", { timeout: 0.001, default: false });

for (const [reading, call, warnings] of [
  ["answer", wait, 1],
  ["answer", sleep, 1],
  ["answer", ask, 1],
  ["answer", pay, 0],
  ["resumed", wait, 1],
  ["resumed", pay, 1],
]) {
  test(`a second reading of ${reading} after ${call.name} keeps its value, with ${warnings} warning(s)`, async (t) => {
    const client = connect(t, broker);
    const chat = workflow(`${reading}-${call.name}`, async (ctx) => {
      if (!ctx.resumed) await ctx.park("Refund?", { yesOrNo: true });
      const first = ctx[reading];
      await call(ctx);
      return [first, ctx[reading], ctx[reading]];
    });
    await client.working(chat);
    const task = await client.submit(chat);
    await untilState(client, task, "parked");
    await client.resume(task, true);
    assert.deepEqual(await client.result(task, { timeout: 60 }), [true, true, true]);
    const logged = client.logged.filter((line) => line.includes("use `ctx.ask`"));
    assert.equal(logged.length, warnings);
    for (const line of logged) assert.ok(line.includes(`reads \`ctx.${reading}\` again`), line);
  });
}
