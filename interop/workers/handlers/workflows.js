// Failures, waits, children and deferred tasks of workflows. A task's `do` names its handler.

import { appendFileSync, existsSync, statSync } from "node:fs";
import { join } from "node:path";
import { PermanentError, StepFailed, StepRefused, worker, workflow } from "danube-tasks";
import { DIRECTORY, QUEUE, record } from "./observed.js";

const OTHERS = `${QUEUE}-others`;

class Outage extends Error {
  name = "Outage";
}

const hang = () => new Promise(() => undefined);

/** Runs a step that the scenario can count. It `fails` so often, or `until` that gate is open. */
function run(ctx, name, { fails = 0, until, ...options } = {}) {
  const callService = () => {
    record("ran", ctx, { step: name, key: ctx.stepKey });
    if (countRun(ctx) <= fails || (until && !existsSync(join(DIRECTORY, until)))) throw new Outage("503");
    return name;
  };
  return ctx.step(name, callService, options);
}

function countRun(ctx) {
  const runs = join(DIRECTORY, ctx.stepKey);
  appendFileSync(runs, "x");
  return statSync(runs).size;
}

/** Returns the error of a call, which must have this type. */
function errorOf(call, type) {
  return call.catch((error) => {
    if (!(error instanceof type)) throw error;
    return error;
  });
}

const handlers = {
  echo(ctx) {
    record("echo", ctx, { value: ctx.data.value, key: ctx.idempotencyKey, attributes: ctx.attributes });
    return ctx.data.value;
  },

  fail() {
    throw new PermanentError("no paper");
  },

  clean_up(ctx) {
    record("cleaned", ctx, { name: ctx.data.name, parent: ctx.parentEnd.task, state: ctx.parentEnd.state });
  },

  async provision(ctx) {
    await run(ctx, "charge");
    try {
      await run(ctx, "provision", { fails: ctx.data.fails });
    } catch (error) {
      await run(ctx, "refund");
      throw error;
    }
  },

  back_off: (ctx) => run(ctx, "call", { fails: 1, backoff: "1h" }),

  async time_out(ctx) {
    const error = await errorOf(ctx.step("hang", hang, { timeout: "10ms", retries: 1 }), StepFailed);
    return [error.type, error.tries];
  },

  async hang_in_second_try(ctx) {
    const callService = async () => {
      const runs = countRun(ctx);
      record("ran", ctx, { step: "call", key: ctx.stepKey });
      if (runs === 2) await hang();
      throw new Outage("503");
    };
    return (await errorOf(ctx.step("call", callService), StepFailed)).tries;
  },

  async approve(ctx) {
    const calls = [ctx.wait("approval").then(() => "approved"), ctx.sleep("deadline", "1d").then(() => "expired")];
    record("ran", ctx, { step: await Promise.race(calls) });
  },

  async approve_all(ctx) {
    await Promise.allSettled([ctx.wait("approval"), run(ctx, "ask")]);
    record("ran", ctx, { step: "approved" });
  },

  async remind(ctx) {
    for (const pause of ["1ms", "1ms", "1d"]) {
      const calls = [ctx.wait("answer"), ctx.sleep("pause", pause)];
      const answer = ctx.data.is_native ? await Promise.race(calls) : (await ctx.race(calls)).value;
      if (answer) return answer;
      await run(ctx, "remind");
    }
  },

  async tolerate(ctx) {
    await errorOf(run(ctx, "optional", { fails: 1, retries: 0 }), StepFailed);
    await ctx.join(await ctx.spawn("print", OTHERS, { do: "fail" }), { returnErrors: true });
    await run(ctx, "email");
    await run(ctx, "deliver", { until: "courier" });
  },

  fail_in_a_step: (ctx) => run(ctx, "deliver", { until: "never" }),

  async use_sandbox(ctx) {
    await ctx.defer("always", OTHERS, { do: "clean_up", name: "always" });
    await ctx.defer("undo", OTHERS, { do: "clean_up", name: "undo" }, { on: ["failed", "cancelled"] });
    await ctx.wait("go");
    await run(ctx, "work", { fails: ctx.data.fails, retries: 0 });
  },

  async delegate(ctx) {
    await ctx.defer("report", OTHERS, { do: "echo", value: "deferred" });
    await ctx.spawn("part", OTHERS, { do: "echo", value: "child" });
    await ctx.spawn("other", OTHERS, { do: "echo", value: "other tenant" }, { key: "globex", priority: "bulk" });
    await ctx.submitWithAck(OTHERS, { do: "echo", value: "successor" });
  },

  async spawn_and_fail(ctx) {
    const items = ["left", "right"].map((value) => ({ do: "echo", value }));
    await ctx.join(await ctx.spawnMany("parts", OTHERS, items));
    await run(ctx, "assemble", { fails: 1, retries: 0 });
  },

  async nap(ctx) {
    for (let count = 0; count < 3; count++) await ctx.sleep("nap", "50ms");
    await ctx.wait("go");
  },

  async spawn_duplicates(ctx) {
    const items = [..."pqr"].map((value) => ({ do: "echo", value }));
    return (await errorOf(ctx.spawnMany("parts", OTHERS, items, { dedup: "same" }), StepRefused)).type;
  },

  async charge_slowly(ctx) {
    await ctx.step(existsSync(join(DIRECTORY, "renamed")) ? "charge_card" : "charge", () => {
      record("charging", ctx);
      return hang();
    });
  },

  fill(ctx) {
    return new Uint8Array(ctx.data.len).fill(255);
  },

  async pass_large_values(ctx) {
    const { len } = ctx.data;
    const own = await ctx.step("large", () => new Uint8Array(len).fill(255));
    await errorOf(
      ctx.step("larger", () => new Uint8Array(4_128_769)),
      StepFailed,
    );
    await ctx.emit(own.length);
    const child = await ctx.join(await ctx.spawn("child", OTHERS, { do: "fill", len }));
    return child.length === (await ctx.wait("upload")).length ? own : null;
  },

  async share_child(ctx) {
    return ctx.join(await ctx.spawn("shared", `${QUEUE}-shared`, 20, { dedup: "same" }));
  },
};

const dispatch = (ctx) => handlers[ctx.data.do](ctx);

export const main = workflow(QUEUE, { concurrency: 16, retries: 2, backoff: "1ms" }, dispatch);
export const others = worker(OTHERS, { concurrency: 16, retries: 0 }, dispatch);
