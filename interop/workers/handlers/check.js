// A task's data names its flow. With `DEPLOY=new`, each flow has the change that it is named after.

import { setTimeout as sleep } from "node:timers/promises";
import { PermanentError, Retry, run, worker, workflow } from "danube-tasks";
import { QUEUE, record } from "./observed.js";

const { DEPLOY, FAULT, PARTS, PLAIN, SUBSCRIPTION } = process.env;
const IS_NEW = DEPLOY === "new";

function effect(who = "") {
  record("step");
  return who;
}

function resultType(value) {
  if (IS_NEW && typeof value !== "number") throw new TypeError("expected a number");
  return value;
}

const flows = {
  async renamed(ctx) {
    await ctx.step(IS_NEW ? "charge_card" : "charge", effect);
  },

  async patched(ctx) {
    if (IS_NEW && (await ctx.patched("invoice"))) await ctx.step("invoice", effect);
    await ctx.step("charge", effect);
  },

  async removed(ctx) {
    if (!IS_NEW) await ctx.step("notify", effect);
  },

  async moved(ctx) {
    if (!IS_NEW) await ctx.step("charge", effect);
    await ctx.wait("paid");
    await ctx.step("charge_card", effect);
  },

  async retried(ctx) {
    await ctx.step("quote", effect);
    await ctx.wait("paid");
    await ctx.step("charge", effect);
    throw new PermanentError("out of stock");
  },

  async defers(ctx) {
    await ctx.defer("refund", IS_NEW ? `${PARTS}-new` : PARTS);
    await ctx.defer("mail", `${PARTS}-elsewhere`);
    await ctx.defer("follow up", IS_NEW ? `${PARTS}-new` : QUEUE);
  },

  async widened(ctx) {
    const valueType = (value) => {
      if (!IS_NEW && !Number.isInteger(value)) throw new TypeError("expected an integer");
      return value;
    };
    await ctx.wait("amount", { valueType });
  },

  async reordered(ctx) {
    for (const who of IS_NEW ? "ba" : "ab") await ctx.step("pay", effect, { args: [who] });
    await ctx.sleep("nap", "1d");
  },

  async sorted_midway(ctx) {
    for (const who of IS_NEW ? "ab" : "ba") {
      await ctx.step("pay", effect, { args: [who] });
      await ctx.wait("paid");
    }
  },

  async removed_before_join(ctx) {
    const child = await ctx.spawn("ask", PARTS, "never");
    await flows.removed(ctx);
    await ctx.join(child);
  },

  async removed_beside_sleep(ctx) {
    await Promise.all([ctx.sleep("nap", "1d"), flows.removed(ctx)]);
  },

  async removed_beside_backoff(ctx) {
    const busy = () => {
      record("step");
      throw new Retry({ delay: "1d" });
    };
    const afterTheTry = async () => {
      while (!(await ctx.client.steps(ctx.id)).some(({ tag }) => tag === "try")) await sleep(50);
    };
    await Promise.all([ctx.step("ship", busy), IS_NEW || ctx.step("notify", afterTheTry)]);
  },

  async retyped(ctx) {
    await ctx.step("quote", effect, { resultType }).catch(() => undefined);
  },

  async retyped_child(ctx) {
    await ctx.join(await ctx.spawnMany("ask", PARTS, ["text", "never"]), { resultType });
  },

  async long(ctx) {
    for (let page = 0; page < 6; page++) await ctx.step("page", () => "x".repeat(900_000));
    await flows.renamed(ctx);
  },

  async raises(ctx) {
    await ctx.step("charge", effect);
    if (IS_NEW) throw new TypeError("no such field");
  },

  async requests(ctx) {
    if (IS_NEW) await ctx.request(PARTS);
    await ctx.step("charge", effect);
  },

  async sends(ctx) {
    await ctx.wait("start");
    await ctx.progress("checked", { checkpoint: 1 });
    await ctx.emit("checked");
    await ctx.submit(PARTS);
    await ctx.spawn("ask", PARTS);
    await ctx.defer("undo", PARTS);
    await ctx.client.publish(PARTS);
    await ctx.client.signal(ctx.id, "go");
    await ctx.client.cancel(ctx.id);
    record("sent");
    await ctx.step("ship", effect);
  },

  async interrupted(ctx) {
    await ctx.step("quote", effect, { args: [IS_NEW ? "new" : "old"] });
    await ctx.step(IS_NEW ? "charge_card" : "charge", async () => {
      record("charging");
      if (!IS_NEW) await new Promise(() => undefined);
    });
    await ctx.sleep("nap", "1s");
    await ctx.step("ship", effect);
    record("shipped");
  },

  async misbehaves() {
    if (FAULT === "hangs") await new Promise(() => undefined);
    if (FAULT === "exits") process.exit(0);
    while (FAULT === "blocks") Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 20);
  },
};

export const flow = (PLAIN ? worker : workflow)(QUEUE, { concurrency: 8, subscription: SUBSCRIPTION }, async (ctx) => {
  if (ctx.data === "emptied" && IS_NEW) return;
  await (flows[ctx.data] ?? flows.renamed)(ctx);
  await ctx.wait("go");
});

if (FAULT === "runs") await run(flow);
