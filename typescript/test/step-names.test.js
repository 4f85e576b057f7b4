// Which step names are found in a workflow's source.

import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { resolve } from "node:path";
import { test } from "node:test";
import { pathToFileURL } from "node:url";

const HELPERS = `
export const NAMES = { shipping: "ship" };
export const run = (ctx, name) => [ctx.step('audit', Number), ctx.step(name, Number)];
`;
const FLOW = `
import { workflow } from "danube-tasks";
import { NAMES, run } from "./index.js";

export const flow = workflow("orders", async (ctx) => {
  // await ctx.step("comment", Number);
  await ctx.step(NAMES.shipping, Number);
  await ctx.step(LATER, Number);
  await ctx.step(ctx.data ? "yes" : "no", Number);
  await ctx.step(\`pay \${ctx.data}\`, Number);
  await ctx.step("pay " + ctx.data, Number);
  await run(ctx, "wrapped");
});
const LATER = "later";
`;

test("step names are read at the import", async (t) => {
  const home = mkdtempSync(resolve("step-names-"));
  t.after(() => rmSync(home, { recursive: true }));
  const files = { "helpers.js": HELPERS, "index.js": 'export * from "./helpers.js";', "flow.js": FLOW };
  for (const [name, text] of Object.entries(files)) writeFileSync(resolve(home, name), text);
  const { flow } = await import(pathToFileURL(resolve(home, "flow.js")));
  writeFileSync(resolve(home, "flow.js"), "");
  assert.deepEqual(flow.policy.names, ["audit", "later", "no", "pay {}", "pay {}", "ship", "wrapped", "yes", "{}"]);
  assert.match(new Error("intact").stack, /^Error: intact\n/);
});
