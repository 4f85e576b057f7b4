import { workflow } from "danube-tasks";
import { gate, QUEUE } from "./observed.js";

const members = () => new Set("abcdefgh");

function amountOf(value) {
  if (process.env.AMOUNT !== "float" && !Number.isInteger(value)) throw new TypeError("not an integer");
  return value;
}

const HANDLERS = {
  amount: (ctx) => ctx.wait("amount", { valueType: amountOf }),

  async chain(ctx, left) {
    if (left === 2) await ctx.defer("close", `${QUEUE}-unserved`);
    await ctx.step("charge", () => left);
    return left ? ctx.continueWith(["chain", left - 1]) : "end";
  },

  async grow(ctx, state) {
    const size = await ctx.wait("size");
    return size ? ctx.continueWith(["grow", "x".repeat(size)]) : state.length;
  },

  busy: (ctx) => Promise.all([ctx.wait("approved"), gate("notify").then(() => ctx.step("ask", () => null))]),

  lossy: async (ctx) => [await ctx.step("load", members)],

  async loop(ctx) {
    const found = await ctx.step("members", members, { resultType: (items) => new Set(items) });
    await ctx.wait("go");
    return [...found].join("");
  },
};

export const main = workflow(QUEUE, { retries: 0 }, (ctx) => HANDLERS[ctx.data[0]](ctx, ctx.data[1]));
