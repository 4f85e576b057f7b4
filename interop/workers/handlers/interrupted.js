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
  } else if (ctx.data === "variable") {
    await ctx.step(process.env.STEP ?? "old", () => effect(ctx));
  } else if (ctx.data === "slept") {
    await ctx.step("before sleep", Number);
    await ctx.sleep("nap", "1ms");
    await ctx.step(BOOK, () => effect(ctx));
  } else if (ctx.data === "joined") {
    await ctx.step("before join", Number);
    await ctx.join([await ctx.spawn("child", QUEUE, "unchanged")]);
    await ctx.step(BOOK, Number);
  } else if (ctx.data === "asking") {
    await ctx.step("before park", Number);
    if (!ctx.resumed) await ctx.park("approve");
    await ctx.step(BOOK, Number);
  } else if (ctx.data === "both") {
    await Promise.all([ctx.step("label", () => effect(ctx)), ctx.step(BOOK, () => effect(ctx)), ctx.wait("go")]);
  } else {
    await ctx.step("prepare", Number);
    await ctx.wait("go");
    await ctx.step(BOOK, Number);
  }
});

export const first = workflow(`${QUEUE}-first`, (ctx) => ctx.step("charge", () => effect(ctx)));
