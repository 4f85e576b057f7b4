// Two versions of some workflows. `VERSION` selects one, and a task's `do` names its handler.

import { PermanentError, worker, workflow } from "danube-tasks";
import { QUEUE, record } from "./observed.js";

const IS_NEW = process.env.VERSION === "2";
const PEOPLE = [..."hgfedcba"];

/** Runs a step that the scenario can count. Its value is its name and its arguments. */
function run(ctx, name, ...args) {
  const step = (...given) => {
    const text = [name, ...given].join(" ");
    record("ran", ctx, { step: text });
    return text;
  };
  return ctx.step(name, step, { args });
}

async function payEach(ctx, people) {
  const receipts = [];
  for (const person of people) {
    receipts.push(`${person}: ${await run(ctx, "pay", person)}`);
    if (receipts.length === PEOPLE.length / 2) await ctx.wait("go");
  }
  return receipts;
}

const handlers = {
  async rename(ctx) {
    for (const name of IS_NEW ? ctx.data.new : ctx.data.old) await run(ctx, name);
    await ctx.wait("go");
    await run(ctx, "ship");
  },

  async return_early(ctx) {
    if (IS_NEW) return;
    await run(ctx, "reserve");
    await ctx.wait("go");
  },

  /** The failure leaves `pack` behind, which is then recorded after the refund. */
  async drop_failure(ctx) {
    let onRefund;
    const refunded = new Promise((resolve) => (onRefund = resolve));
    const decline = () => Promise.reject(new PermanentError("declined"));
    const packing = ctx.step("pack", () => refunded).then(() => ctx.wait("go"));
    try {
      await Promise.all([packing, IS_NEW || ctx.step("verify", decline)]);
      await run(ctx, "ship");
    } catch {
      await ctx.step("refund", Number);
      onRefund();
    }
    await packing;
  },

  async chat(ctx) {
    for (const turn of "123") {
      await run(ctx, "reply", turn);
      if (IS_NEW && (!ctx.data.is_patched || (await ctx.patched("billing")))) await run(ctx, "bill", turn);
    }
    await ctx.wait("go");
    if (IS_NEW && (await ctx.patched("survey"))) await run(ctx, "survey");
  },

  async reword(ctx) {
    const answer = await run(ctx, "ask", IS_NEW ? "politely" : "bluntly");
    await ctx.wait("go");
    return answer;
  },

  async pay_recorded_set(ctx) {
    return payEach(ctx, await ctx.step("people", () => new Set(PEOPLE)));
  },

  /** The version stands for an order that is not recorded, such as that of a query's rows. */
  async pay_unordered(ctx) {
    const found = await Promise.all(PEOPLE.map((person) => ctx.step(`find ${person}`, () => person)));
    return payEach(ctx, IS_NEW ? found : found.toSorted());
  },
};

export const main = workflow(QUEUE, { concurrency: 16, retries: 0 }, (ctx) => handlers[ctx.data.do](ctx));
export const plain = worker(`${QUEUE}-plain`, { retries: 0 }, handlers.rename);
export const adopted = (IS_NEW ? workflow : worker)(`${QUEUE}-adopted`, { retries: 0 }, handlers.rename);
