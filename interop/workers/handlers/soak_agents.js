// The agent of the soak for steps. Each run of a step or a child has a value of its own, so a repeat cannot hide.

import { randomBytes } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { PermanentError, worker, workflow } from "danube-tasks";
import { QUEUE, record } from "./observed.js";

const RELEASE = Number(process.env.RELEASE);
// A faulty release renames a step for these rounds, which have recorded it. Its fix would hold a task that had used the new name.
const RENAMED = JSON.parse(process.env.RENAMED);

const unique = () => randomBytes(6).toString("hex");

async function deferForEachEnd(ctx, parent) {
  for (const end of ["done", "failed", "cancelled"])
    await ctx.defer(end, `${QUEUE}-children`, { ...ctx.data, name: `deferred: ${parent} ${end}` }, { on: [end] });
}

async function sandbox(ctx) {
  await deferForEachEnd(ctx, "sandbox");
  record("task", ctx, { round: ctx.data.round, delivery: "", name: "sandbox", value: null });
  if ((await ctx.wait("end")) === "failed") throw new PermanentError("the sandbox has failed");
}

async function agent(ctx) {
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
    const isRenamed = name === "plan" && RENAMED.includes(plan.round);
    keep(name, await ctx.step(isRenamed ? "make plan" : name, run));
  }

  async function addedSteps(place) {
    for (let release = plan.release + 1; release <= RELEASE; release++) {
      const name = `${place} ${release}`;
      keep(`patched: ${name}`, await ctx.patched(name));
      if (values[`patched: ${name}`]) await step(name, think);
    }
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
  await addedSteps("prepare");
  await step("plan", think);
  await deferForEachEnd(ctx, "agent");
  await step("draft", write);
  const items = Array.from({ length: plan.children }, (_, number) => ({ ...plan, name: `child ${number}` }));
  const children = await ctx.spawnMany("ask", `${QUEUE}-children`, items);
  await Promise.all([step("left", think), step("right", think)]);
  for (const [number, answer] of (await ctx.join(children)).entries()) keep(items[number].name, answer);
  keep("hint", await ctx.wait("hint"));
  await ctx.sleep("nap", `${plan.sleep_ms}ms`);
  for (let number = 0; number < plan.steps; number++) await step(`tool ${number}`, think);
  for (let number = 0; number < plan.questions; number++) {
    const name = `refund ${number}`;
    keep(name, await ctx.ask("refund", `Pay ${name}?`, { notify: (signal) => note("asked", name, signal) }));
  }
  keep("approval", await ctx.wait("approval", { timeout: "1d" }));
  await addedSteps("review");
  await step("answer", write);
  await ctx.submitWithAck(`${QUEUE}-children`, { ...plan, name: "successor", sender: delivery });
  return { values, main: await write(), delivery };
}

const dispatch = (ctx) => (ctx.data.is_sandbox ? sandbox(ctx) : agent(ctx));

export const agents = worker(`${QUEUE}-agents`, { concurrency: 16 }, dispatch);
export const workflows = workflow(`${QUEUE}-workflows`, { concurrency: 16 }, dispatch);

export const child = worker(`${QUEUE}-children`, { concurrency: 32 }, async (ctx) => {
  const plan = ctx.data;
  const value = ctx.parentEnd ? `${ctx.parentEnd.task} ${ctx.parentEnd.state}` : (plan.sender ?? unique());
  record("task", ctx, { round: plan.round, delivery: "", name: plan.name, value });
  await sleep(5 * plan.pause_ms);
  return value;
});
