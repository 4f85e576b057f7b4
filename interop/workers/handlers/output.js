import { OutputTooLarge, StepFailed, worker } from "danube-tasks";
import { QUEUE, record } from "./observed.js";

const CHUNK = "x".repeat(199_998);

const ignoring = (type) => (error) => {
  if (!(error instanceof type)) throw error;
};

/** Each wait ends a delivery, and the next one does not know how much the task has emitted. */
export const overflow = worker(QUEUE, { retries: 0 }, async (ctx) => {
  await ctx.step("fill", async () => {
    let chunks = 0;
    const fill = async () => {
      for (; ; chunks++) await ctx.emit(CHUNK);
    };
    await fill().catch(ignoring(OutputTooLarge));
    return chunks;
  });
  await ctx.wait("step");
  await ctx.step("late", () => ctx.emit(CHUNK)).catch(ignoring(StepFailed));
  await ctx.wait("task");
  await ctx.emit(CHUNK);
});

export const follow = worker(QUEUE, async (ctx) => {
  record("following", ctx);
  const kinds = [];
  for await (const { kind } of ctx.client.output(ctx.data)) kinds.push(kind);
  return kinds;
});
