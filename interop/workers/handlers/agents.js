// The agent of the soak for steps. Each run of a step or a child has a value of its own, so a repeat cannot hide.

import { randomBytes } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { worker } from "danube-tasks";
import { QUEUE, record } from "./observed.js";

const unique = () => randomBytes(6).toString("hex");

export const agent = worker(`${QUEUE}-agents`, { concurrency: 16 }, async (ctx) => {
  const plan = ctx.data;
  const delivery = unique();
  const values = {};
  const note = (what, name, value) => record(what, ctx, { round: plan.round, delivery, name, value });

  function keep(name, value) {
    values[name] = value;
    note("got", name, value);
  }

  async function step(name, make) {
    const run = () => {
      note("ran", name, null);
      return make();
    };
    keep(name, await ctx.step(name, run));
  }

  async function think() {
    await sleep(plan.pause_ms);
    return unique();
  }

  async function write() {
    let text = "";
    for (let count = 0; count < plan.words; count++) {
      const word = `${await think()} `;
      await ctx.emit(word);
      text += word;
    }
    return text;
  }

  note("task", "agent", delivery);
  await step("plan", think);
  await step("draft", write);
  const items = Array.from({ length: plan.children }, (_, number) => ({ ...plan, name: `child ${number}` }));
  const children = await ctx.spawnMany("ask", `${QUEUE}-children`, items);
  await Promise.all([step("left", think), step("right", think)]);
  for (const [number, answer] of (await ctx.join(children)).entries()) keep(items[number].name, answer);
  keep("hint", await ctx.wait("hint"));
  await ctx.sleep("nap", `${plan.sleep_ms}ms`);
  for (let number = 0; number < plan.steps; number++) await step(`tool ${number}`, think);
  keep("approval", await ctx.wait("approval", { timeout: "1d" }));
  await step("answer", write);
  await ctx.submitWithAck(`${QUEUE}-children`, { ...plan, name: "successor", sender: delivery });
  return { values, main: await write(), delivery };
});

export const child = worker(`${QUEUE}-children`, { concurrency: 32 }, async (ctx) => {
  const plan = ctx.data;
  const value = plan.sender ?? unique();
  record("task", ctx, { round: plan.round, delivery: "", name: plan.name, value });
  await sleep(5 * plan.pause_ms);
  return value;
});
