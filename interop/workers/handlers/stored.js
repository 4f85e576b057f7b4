// The agent of `compat/data/steps_app.py`, under the decorator that `DECORATOR` names.

import { worker, workflow } from "danube-tasks";

const decorator = { worker, workflow }[process.env.DECORATOR];
const write = (text) => `current ${text}`;

export const search = decorator("searches", async (ctx) => {
  if (ctx.data === "slow") await ctx.wait("go");
  return write(ctx.data);
});

export const agent = decorator("agents", async (ctx) => {
  const plan = await ctx.step("plan", write, { args: ["plan"] });
  const found = await ctx.join(await ctx.spawnMany("ask", search, ["quick", ctx.data]));
  if (ctx.data === "sleepy") await ctx.sleep("rest", "36000d");
  const approval = await ctx.wait("approval", { timeout: "36000d" });
  return [plan, ...found, approval, await ctx.step("report", write, { args: ["report"] })];
});
