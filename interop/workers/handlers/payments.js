// Workflows whose worker is killed in a payment. The scenario makes later versions by editing this text.

import { workflow } from "danube-tasks";
import { gate, QUEUE, record } from "./observed.js";

async function charge(ctx, euros) {
  record("began", ctx, { key: ctx.stepKey });
  await gate("go");
  return euros;
}

export const main = workflow(QUEUE, { concurrency: 8 }, async (ctx) => {
  const args = [ctx, 12];
  if (ctx.data === "once") return ctx.step("once", charge, { args, strict: true, retries: 0 });
  if (ctx.data === "twice") return ctx.step("twice", charge, { args, strict: true, retries: 1, backoff: 0 });
  if (ctx.data === "accepted") {
    // ADDED
    await ctx.step("strict", Number, { strict: true });
    await ctx.wait("go");
    // MOVED
    return null;
  }
  await ctx.step("quote", Number);
  if (ctx.data === "slept") await ctx.sleep("nap", "1ms");
  else if (ctx.data === "waiting") await ctx.wait("go");
  return ctx.step("charge", charge, { args });
});

function addFee(ctx, order) {
  order.euros += 5;
  record("charged", ctx, { euros: order.euros });
  if (order.fails) throw new Error("no response");
}

export const changing = workflow(`${QUEUE}-changing`, async (ctx) => {
  const order = { euros: 100, fails: ctx.data === "try" };
  await ctx.step("fee", addFee, { args: [ctx, order], strict: true, retries: 1, backoff: 0 });
  await ctx.wait("go");
  if (ctx.data === "continue") await ctx.continueWith("try");
  else if (ctx.data === "spawn") await ctx.spawn("child", `${QUEUE}-other`, order);
  else if (ctx.data === "defer") await ctx.defer("refund", `${QUEUE}-other`, order);
  else await ctx.submitWithAck(`${QUEUE}-other`, order);
});

export const edited = workflow(`${QUEUE}-edited`, async (ctx) => {
  const isOld = !process.env.EDITED;
  if (ctx.data === "patch") {
    if (isOld && (await ctx.patched("cents"))) await ctx.step("price", () => 1200);
    else await ctx.step("price", () => 12);
  } else if (isOld) await ctx.step("pay", Number);
  if (!isOld && ctx.data === "in place") await ctx.submitWithAck(`${QUEUE}-other`);
  await ctx.wait("go");
  if (ctx.data === "submit") await ctx.submitWithAck(`${QUEUE}-other`);
  else if (ctx.data === "spawn") await ctx.spawn("child", `${QUEUE}-other`);
});

export const blocking = workflow(`${QUEUE}-blocking`, (ctx) =>
  ctx.step("once", charge, { args: [ctx, 12], strict: true, retries: 0 }),
);
