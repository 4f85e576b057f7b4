import { existsSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { ChildFailed, OutputTooLarge, PermanentError, StepFailed, StepRefused, WaitTimeout, worker } from "danube-tasks";
import { gate, QUEUE, record } from "./observed.js";

const PARTS = `${QUEUE}-parts`;

/** Returns a step that the scenario can count. */
function run(ctx, name, value) {
  return ctx.step(name, () => {
    record("ran", ctx, { step: name });
    return value;
  });
}

/** Returns the error of a call, which must have one of these types. */
function errorOf(call, ...types) {
  return call.catch((error) => {
    if (!types.some((type) => error instanceof type)) throw error;
    return error;
  });
}

const handlers = {
  echo: (ctx) => ctx.data.value,

  fail() {
    throw new PermanentError("no paper");
  },

  async hang(ctx) {
    await ctx.emit("hanging");
    await ctx.wait("never");
  },

  async research(ctx) {
    const questions = await run(ctx, "plan", ["a", "b"]);
    const items = questions.map((value) => ({ do: "echo", value }));
    const answers = await ctx.join(await ctx.spawnMany("ask", QUEUE, items));
    if (!(await ctx.wait("approval", { timeout: "3d", default: false }))) return "declined";
    await ctx.sleep("embargo", "20ms");
    return ctx.step("write", async () => {
      record("ran", ctx, { step: "write" });
      for (const answer of answers) await ctx.emit(answer);
      return answers.join("");
    });
  },

  async chord(ctx) {
    const children = await ctx.spawnMany("parts", PARTS, Array(ctx.data.parts).keys());
    if (ctx.attempt === 1) throw new Error("after the spawn");
    return ctx.join(children);
  },

  async join_later(ctx) {
    const child = await ctx.spawn("child", ctx.data.queue, 20);
    await ctx.wait("go");
    return ctx.join(child);
  },

  async reorder(ctx) {
    const names = ctx.attempt === 1 ? ["a", "b", "b", "gone"] : ["new", "b", "a", "b"];
    const values = [];
    for (const [number, name] of names.entries())
      values.push(await run(ctx, name, `${name}${number} of attempt ${ctx.attempt}`));
    if (ctx.attempt === 1) throw new Error("a new version is deployed");
    return values;
  },

  async progress_in_each_attempt(ctx) {
    await run(ctx, `attempt-${ctx.attempt}`);
    if (ctx.attempt < 5) throw new Error("not yet");
    return ctx.attempt;
  },

  async progress_in_the_last_attempt(ctx) {
    if (!ctx.isLastAttempt) throw new Error("not yet");
    await run(ctx, "progress");
    return [ctx.attempt, ctx.isLastAttempt];
  },

  fail_beside_a_step(ctx) {
    const flaky = () => (ctx.attempt === 1 ? Promise.reject(new Error("beside a running step")) : ctx.attempt);
    return Promise.all([ctx.step("slow", () => sleep(200, ctx.attempt)), ctx.step("flaky", flaky)]);
  },

  async catch_unrecorded(ctx) {
    const flaky = () => {
      record("ran", ctx, { step: "flaky" });
      throw new RangeError("it is down");
    };
    await errorOf(ctx.step("flaky", flaky), RangeError);
    await ctx.wait("go");
  },

  async race(ctx) {
    const child = await ctx.spawn("child", QUEUE, { do: "hang" });
    const joined = ctx.join(child, { returnErrors: true }).then(() => true);
    const winner = await Promise.race([joined, ctx.sleep("deadline", "1ms").then(() => false)]);
    await ctx.wait("go");
    return winner;
  },

  async large(ctx) {
    const text = "x".repeat(2 << 20);
    await ctx.step("measure", () => text.length);
    await run(ctx, "huge", text);
  },

  async collect(ctx) {
    const first = await ctx.waitAny(["vote", "veto"]);
    return [first.name, first.value, await ctx.wait("vote"), await ctx.wait("vote")];
  },

  async time_out(ctx) {
    const answer = await ctx.wait("answer", { timeout: "1ms", default: "silence" });
    const raised = await errorOf(ctx.wait("other", { timeout: 0 }), WaitTimeout);
    await ctx.wait("go");
    return [answer, raised.step, await ctx.wait("answer")];
  },

  async ask_again(ctx) {
    await run(ctx, "ask");
    return ctx.wait("answer", { timeout: existsSync(ctx.data.gate) ? "1d" : "1ms" });
  },

  async supervise(ctx) {
    const children = await ctx.spawnMany("work", QUEUE, [{ do: "echo", value: 1 }, { do: "fail" }, { do: "hang" }]);
    const outcomes = await ctx.join(children, { returnErrors: true });
    const error = await errorOf(ctx.join(children), ChildFailed);
    return [outcomes[0], outcomes[1].type, outcomes[2].state, error.cause.message];
  },

  async compensate(ctx) {
    const charge = () => {
      record("ran", ctx, { step: "charge" });
      throw new PermanentError("card declined");
    };
    const error = await errorOf(ctx.step("charge", charge), StepFailed);
    await run(ctx, "refund");
    await ctx.wait("go");
    return [error.step, error.type, error.reason];
  },

  async repair(ctx) {
    const deploy = () => {
      record("ran", ctx, { step: "deploy" });
      if (!existsSync(ctx.data.needs)) throw new PermanentError("it is missing");
      return "deployed";
    };
    return [await run(ctx, "build", "built"), await ctx.step("deploy", deploy)];
  },

  branches(ctx) {
    const work = async () => {
      await ctx.step("slow", () => sleep(300));
      return run(ctx, "after slow", "worked");
    };
    return Promise.all([ctx.wait("a"), ctx.wait("b"), work()]);
  },

  async swallow(ctx) {
    const answer = await ctx.wait("go").catch(() => "swallowed");
    return run(ctx, "keep", answer).catch(() => answer);
  },

  async typed_wait(ctx) {
    const valueType = (value) => {
      if (!Number.isInteger(value)) throw new TypeError("not an integer");
      return value;
    };
    return [
      await ctx.wait("limit", { timeout: "1d", valueType }),
      await ctx.wait("limit", { timeout: 0, default: 0, valueType }),
    ];
  },

  async unanswered_fan_out(ctx) {
    const children = await ctx.spawnMany("ask", `${QUEUE}-unserved`, Array(1001).fill(0));
    await ctx.join(children.slice(1000));
  },

  async misuse(ctx) {
    const refusal = async (call) => (await errorOf(call, StepRefused, StepFailed, OutputTooLarge))?.toString();
    return {
      twins: await Promise.all([0, 1].map(() => refusal(ctx.step("twin", () => sleep(0))))),
      nested: await refusal(ctx.step("outer", () => run(ctx, "inner"))),
      wait: await refusal(ctx.step("waits", () => ctx.wait("inner"))),
      name: await refusal(run(ctx, "")),
      fan_out: await refusal(ctx.spawnMany("ask", PARTS, Array(9_990).fill(0))),
      target: await refusal(ctx.spawn("reserved", "/system/steps/1", 1)),
      chunk: await refusal(ctx.emit("x".repeat(257 << 10))),
    };
  },

  async follow_up(ctx) {
    await ctx.submitWithAck(PARTS, ctx.attempt);
    if (ctx.attempt === 1) throw new Error("before the ack");
  },

  async stream(ctx) {
    const write = async (words) => {
      record("ran", ctx, { step: words[0], key: ctx.stepKey, task_key: ctx.idempotencyKey });
      const chunks = words.map((word) => `${word}${ctx.attempt} `);
      for (const chunk of chunks) await ctx.emit(chunk);
      if (words[0] === "c") await gate("finish");
      return chunks.join("");
    };
    return (await ctx.step("first", () => write(["a", "b"]))) + (await ctx.step("second", () => write(["c", "d"])));
  },

  async block_on_own_queue(ctx) {
    return ctx.client.result(await ctx.submit(QUEUE, { do: "echo", value: 1 }));
  },
};

export const main = worker(QUEUE, { concurrency: 4, retries: 2, backoff: "1ms" }, (ctx) => handlers[ctx.data.do](ctx));

export const part = worker(PARTS, { concurrency: 64 }, (ctx) => 2 * ctx.data);
