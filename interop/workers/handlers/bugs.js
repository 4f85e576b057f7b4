// An order with `onError: "hold"`. With `DEPLOY=broken`, its code has a bug after the wait.

import { workflow } from "danube-tasks";
import { QUEUE, record } from "./observed.js";

const IS_BROKEN = process.env.DEPLOY === "broken";

if (process.env.SENTRY) await import("./sdk_sentry.js");

function effect(name) {
  record("ran", undefined, { step: name });
  return name;
}

function receiptFor(order) {
  if (process.env.CRASH) process.kill(process.pid, "SIGKILL");
  if (IS_BROKEN) throw new TypeError("no customer");
  return `${order.euros} EUR`;
}

export const orders = workflow(QUEUE, { retries: 2, backoff: 0.01, onError: "hold" }, async (ctx) => {
  await ctx.defer("refund", `${QUEUE}-refunds`, ctx.data, { on: ["failed", "cancelled"] });
  await ctx.step("charge", effect, { args: ["charge"] });
  await ctx.wait("delivered");
  // This error escapes from a timer, and the handler never gets it.
  if (ctx.data.is_stray) await new Promise((resolve) => setTimeout(() => resolve(receiptFor(ctx.data))));
  return ctx.step("mail", effect, { args: [receiptFor(ctx.data)] });
});
