// A chat that reports when each message has reached it, for `session_cost.py`.

import { openSync, writeSync } from "node:fs";
import { join } from "node:path";
import { workflow } from "danube-tasks";
import { DIRECTORY, QUEUE } from "./observed.js";

const RECENT = 8;
const arrivals = openSync(join(DIRECTORY, "arrivals"), "w");

function answer(task, text) {
  writeSync(arrivals, `${task} ${process.hrtime.bigint()}\n`);
  return text.toUpperCase();
}

export const chat = workflow(`${QUEUE}-async`, async (ctx) => {
  let recent = ctx.data;
  for (;;) {
    const text = await ctx.wait("message", { timeout: "30d", default: null });
    if (text === null) return;
    recent = [...recent.slice(-RECENT), text, await ctx.step("answer", answer, { args: [ctx.id, text] })];
    if (await ctx.shouldContinue()) return ctx.continueWith(recent);
  }
});
