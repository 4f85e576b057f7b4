// Workflows whose worker is killed in a step. The scenario makes later versions by editing this text.

import { workflow } from "danube-tasks";
import { gate, QUEUE, record } from "./observed.js";

const BOOK = "book";

async function effect(ctx) {
  record("began", ctx, { key: ctx.stepKey });
  await gate("go");
}

export const main = workflow(QUEUE, { concurrency: 8 }, async (ctx) => {
  if (ctx.data === "constant") {
    await ctx.step("quote", Number);
    await ctx.step(BOOK, () => effect(ctx));
  } else if (ctx.data === "template") {
    await Promise.all([ctx.step(`pay ${ctx.data}`, () => effect(ctx)), ctx.step("audit", Number)]);
  } else if (ctx.data === "unchanged") {
    await ctx.step("pack", () => effect(ctx));
  } else {
    await ctx.step("prepare", Number);
    await ctx.wait("go");
    await ctx.step(BOOK, Number);
  }
});

export const first = workflow(`${QUEUE}-first`, (ctx) => ctx.step("charge", () => effect(ctx)));
