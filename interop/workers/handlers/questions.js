// Workflows that ask a person. The variable FEE stands for a deploy that computes another amount.

import { workflow } from "danube-tasks";
import { gate, QUEUE, record } from "./observed.js";

const FEE = Number(process.env.FEE ?? 0);

async function notify(ctx, signal) {
  record("asked", ctx, { signal, key: ctx.stepKey });
  await gate("notified");
}

function pay(ctx, euros) {
  record("paid", ctx, { euros });
  return euros;
}

async function refund(ctx, euros, timeout) {
  const isApproved = await ctx.ask("refund", `Refund ${euros} €?`, { notify: notify.bind(null, ctx), timeout });
  return isApproved ? ctx.step("pay", pay, { args: [ctx, euros] }) : 0;
}

export const main = workflow(QUEUE, { retries: 0 }, async (ctx) => {
  if (ctx.data.texts) return Promise.all(ctx.data.texts.map((text, number) => ctx.ask(`q${number}`, text)));
  await ctx.step("quote", Number);
  const paid = [];
  for (const euros of ctx.data.amounts) paid.push(await refund(ctx, euros + FEE, ctx.data.timeout));
  if (ctx.data.next) return ctx.continueWith(ctx.data.next);
  if (ctx.data.fails) throw new Error("the handler fails");
  return paid;
});

export const blocking = workflow(`${QUEUE}-blocking`, (ctx) =>
  ctx.ask("refund", `Refund ${ctx.data} €?`, { notify: notify.bind(null, ctx) }),
);
