// Workflows whose data lists their calls. Each deferred task has its number as its data.

import { PermanentError, workflow } from "danube-tasks";
import { QUEUE } from "./observed.js";

function end(verdict) {
  if (verdict === "fail") throw new PermanentError("no stock");
}

export const main = workflow(QUEUE, async (ctx) => {
  for (const [index, call] of ctx.data.entries()) {
    if (call === "withdraw") await ctx.withdrawDeferred("refund");
    else if (call === "continue") return ctx.continueWith(ctx.data.slice(index + 1));
    else if (call === "wait") end(await ctx.wait("go"));
    else if (call === "pack") await ctx.step("pack", Number);
    else await ctx.defer("refund", process.env.REFUNDS ?? `${QUEUE}-refunds`, call, { on: ["failed", "cancelled"] });
  }
  return null;
});

export const blocking = workflow(`${QUEUE}-blocking`, async (ctx) => {
  await ctx.defer("refund", `${QUEUE}-refunds`, ctx.data);
  await ctx.withdrawDeferred("refund");
  end(await ctx.wait("go"));
});
