// Which step names are found in a workflow's source.

import assert from "node:assert/strict";
import { mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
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
  await ctx.ask("zoom", "Zoom?");
  await model.ask("a prompt", "its context");
});
const LATER = "later";
`;

const NAMES = ["audit", "later", "no", "pay {}", "pay {}", "ship", "wrapped", "yes", "zoom", "{}"];

function directoryWith(t, files) {
  const home = mkdtempSync(resolve("step-names-"));
  t.after(() => rmSync(home, { recursive: true }));
  for (const [name, text] of Object.entries(files)) writeFileSync(resolve(home, name), text);
  return home;
}

async function flowIn(home) {
  return (await import(pathToFileURL(resolve(home, "flow.js")))).flow;
}

async function namesOf(t, preamble, calls) {
  const text = `import { workflow } from "danube-tasks";\n${preamble}\nexport const flow = workflow("q", (ctx) => [${calls}]);`;
  return (await flowIn(directoryWith(t, { "flow.js": text }))).policy.names;
}

test("step names are read at the import", async (t) => {
  const home = directoryWith(t, {
    "helpers.js": HELPERS,
    "index.js": 'export * from "./helpers.js";',
    "flow.js": FLOW,
  });
  const flow = await flowIn(home);
  writeFileSync(resolve(home, "flow.js"), "");
  assert.deepEqual(flow.policy.names, NAMES);
  assert.match(new Error("intact").stack, /^Error: intact\n/);
});

test("a file counts once, also behind a link", async (t) => {
  const home = directoryWith(t, { "index.js": `${HELPERS}import "./current/index.js";`, "flow.js": FLOW });
  symlinkSync(home, resolve(home, "current"));
  assert.deepEqual((await flowIn(home)).policy.names, NAMES);
});

test("literals that name no step stay out", async (t) => {
  const preamble = `const config = { key: "secret" }, A = "minified";
function logIn(ctx, password) {
  return ctx.step("check password", () => password);
}
const STEPS = Object.freeze({ key: "make key" });`;
  const calls = 'logIn(ctx, "private"), ctx.step(STEPS.key, Number), (A) => ctx.step(A, Number)';
  assert.deepEqual(await namesOf(t, preamble, calls), ["check password", "make key", "{}"]);
});

test("compiled enums and helpers are found", async (t) => {
  const preamble = `const Step = {};
Step["Pay"] = "pay";
const run = async (ctx, name) => ctx.step(name, Number);`;
  assert.deepEqual(await namesOf(t, preamble, 'ctx.step(Step.Pay, Number), (0, lib.run)(ctx, "ship")'), [
    "pay",
    "ship",
    "{}",
  ]);
});

test("a huge string breaks nothing", async (t) => {
  const calls = `draw(ctx, "${"x".repeat(12_000_000)}"), ctx.step("own", Number)`;
  assert.deepEqual(await namesOf(t, "", calls), ["own"]);
});
