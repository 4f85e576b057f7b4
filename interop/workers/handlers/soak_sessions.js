// The sessions of the soak for steps. A message says whether its task then stays, continues or ends.

import { randomBytes } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { workflow } from "danube-tasks";
import { QUEUE, record } from "./observed.js";

const SESSIONS = `${QUEUE}-sessions`;

function note(ctx, what, value, position = 0) {
  record(what, ctx, { session: ctx.data.session, chain: ctx.data.chain ?? ctx.id, position, value });
}

async function think() {
  await sleep(5);
  return randomBytes(6).toString("hex");
}

export const session = workflow(SESSIONS, { concurrency: 16 }, async (ctx) => {
  if (ctx.parentEnd) return note(ctx, "deferred", `${ctx.parentEnd.task} ${ctx.parentEnd.state}`);
  const state = { chain: ctx.id, applied: 0, ...ctx.data };
  note(ctx, "began", { name: ctx.taskName, opener: state.opener }, state.applied);
  if (state.chain === ctx.id) await ctx.defer("close", SESSIONS, state);
  for (;;) {
    const message = await ctx.wait("message", { timeout: state.idle, default: null });
    if (!message) break;
    note(ctx, "applied", { id: message.id, answer: await ctx.step("think", think) }, state.applied);
    state.applied++;
    if (message.next === "end") break;
    if (message.next === "continue" || (await ctx.shouldContinue())) {
      note(ctx, "left", "continue", state.applied);
      return ctx.continueWith(state);
    }
  }
  note(ctx, "left", "end", state.applied);
  return ctx.id;
});
