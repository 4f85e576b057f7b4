// A replay test fails if a strict step takes an object that an earlier step has changed, because a worker would hold
// the task.

import assert from "node:assert/strict";
import { test } from "node:test";
import { workflow } from "danube-tasks";
import { Held, TestContext } from "danube-tasks/testing";

const COMPLAINT = /not replay-safe: the strict step "payout" takes an object that the step "charge" has changed/;
const charge = (order) => (order.receipt = "paid");
const payout = (order) => order.receipt;
const byArgument = (ctx) => ctx.step("charge", charge, { args: [ctx.data] });

function run(charging, { replay = true, strict = true } = {}) {
  const task = new TestContext({ euros: 12, receipt: "" });
  task.sendSignal("shipped", null, { after: "1d" });
  const fulfil = workflow("orders", { onError: "hold" }, async (ctx) => {
    await charging(ctx);
    await ctx.step("other", () => null);
    const receipt = await ctx.step("payout", payout, { args: [ctx.data], strict });
    await ctx.wait("shipped");
    return receipt;
  });
  return task.run(fulfil, { replay });
}

test("a replay test fails where a worker would hold", async () => {
  const byContext = (ctx) => ctx.step("charge", () => charge(ctx.data));
  for (const charging of [byArgument, byContext]) {
    await assert.rejects(run(charging, { replay: false }), Held);
    await assert.rejects(run(charging), COMPLAINT);
  }
});

test("a replay test passes where a worker would not hold", async () => {
  const withCopy = (ctx) => ctx.step("charge", charge, { args: [{ ...ctx.data }] });
  const repeatingTheChange = async (ctx) => {
    ctx.data.receipt = await byArgument(ctx);
  };
  assert.equal(await run(withCopy), "");
  assert.equal(await run(repeatingTheChange), "paid");
  assert.equal(await run(byArgument, { strict: false }), "");
});
