// Continues saved logs in a test context, and records how each ends. An argument is the JSON of the context's options.

import { workflow } from "danube-tasks";
import { TestContext } from "danube-tasks/testing";
import { record } from "./observed.js";

const order = workflow("orders", async (ctx) => {
  const receipt = await ctx.step("charge", () => "charged again");
  const packed = await ctx.join(await ctx.spawn("pack", "packing"));
  await ctx.sleep("nap", "1d");
  return [ctx.id, ctx.data, receipt, packed, await ctx.wait("go")];
});

for (const argument of process.argv.slice(2)) {
  const { data, ...options } = JSON.parse(argument);
  try {
    record("end", undefined, { value: await new TestContext(data, { ...options, signals: { go: 1 } }).run(order) });
  } catch (error) {
    record("end", undefined, { value: error.message });
  }
}
