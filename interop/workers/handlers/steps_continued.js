import { PermanentError, worker } from "danube-tasks";
import { QUEUE } from "./observed.js";

export const relay = worker(QUEUE, async (ctx) => {
  await ctx.step("value", () => ({ n: 2n ** 64n }));
  await ctx.step("value", () => Uint8Array.of(255));
  await ctx.step("charge", () => Promise.reject(new PermanentError("declined"))).catch(() => undefined);
  // The order of these names differs between code points and UTF-16.
  await ctx.waitAny(["\u{1f44d}", "\uff01"]);
  await ctx.wait("late", { timeout: 0, default: null });
  await ctx.sleep("nap", "1ms");
  await ctx.join(await ctx.spawnMany("ask", part, [1, 2]));
  await ctx.wait("go");
});

export const part = worker(`${QUEUE}-parts`, (ctx) => 2 * ctx.data);
