// Named tasks that take signals and continue. A task's `do` names its handler.

import { workflow } from "danube-tasks";
import { QUEUE, record } from "./observed.js";

const handlers = {
  /** Returns the messages before a null, and continues after each `per_link` of them. */
  async collect(ctx) {
    const texts = ctx.data.texts ?? [];
    if (texts.length === 0) await ctx.defer("close", QUEUE, { do: "close", first: ctx.id });
    for (let count = 0; count < ctx.data.per_link; count++) {
      const text = await ctx.wait("message");
      if (text === null) return { name: ctx.taskName, texts };
      await ctx.emit(text, { part: text });
      texts.push(text);
    }
    return ctx.continueWith({ ...ctx.data, texts });
  },

  close(ctx) {
    record("closed", ctx, { first: ctx.data.first, last: ctx.parentEnd.task, state: ctx.parentEnd.state });
  },

  async delegate(ctx) {
    return ctx.join(await ctx.spawn("chat", ctx.data.queue, { do: "collect", per_link: 1 }));
  },

  async lose_race(ctx) {
    await ctx.wait("go");
    await ctx.race([ctx.wait("stop"), ctx.wait("message")]);
    return ctx.continueWith({ do: "collect", per_link: 5 });
  },

  async fill_log(ctx) {
    let steps = 0;
    while (!(await ctx.shouldContinue())) steps += await ctx.step("count", () => 1);
    record("advised", ctx, { steps });
    await ctx.wait("go");
  },
};

export const main = workflow(QUEUE, { concurrency: 8, retries: 0 }, (ctx) => handlers[ctx.data.do](ctx));
