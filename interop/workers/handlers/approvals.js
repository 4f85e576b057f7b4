// Workflows that wait for an approval. `replays/record_approvals.py` begins their tasks on a release's package.
// As a program, it approves the tasks in the files that it is given, and prints their results.

import { readFileSync } from "node:fs";
import { workflow } from "danube-tasks";
import { TestContext } from "danube-tasks/testing";

/** Each value names the version that has computed it, so a step that runs again is noticed. */
const VERSION = process.env.VERSION ?? "current";

const quote = (euros) => `${VERSION} ${euros} euros`;
const cents = (euros) => `${VERSION} ${100 * euros} cents`;
const notify = (ctx, person) => `${VERSION} ${person}`;
const ask = (ctx) => `approve ${ctx.stepKey}`;
const pay = (amount) => `${VERSION} payment of ${amount}`;

async function refund(ctx, isInCents) {
  const amount = await ctx.step("quote", isInCents ? cents : quote, { args: [ctx.data] });
  const notified = [];
  for (const person of ["ann", "bob"]) notified.push(await ctx.step("notify", notify, { args: [ctx, person] }));
  const isApproved = await ctx.wait(await ctx.step("ask", ask, { args: [ctx] }), { timeout: "3d", default: false });
  return [...notified, isApproved && (await ctx.step("pay", pay, { args: [amount] }))];
}

export const unpatched = workflow("refunds", (ctx) => refund(ctx, false));
export const patched = workflow("refunds", async (ctx) => refund(ctx, await ctx.patched("cents")));

function approve(file) {
  const ctx = new TestContext(undefined, { log: file });
  ctx.sendSignal(JSON.parse(readFileSync(file, "utf8")).signal, true);
  return ctx.run(patched);
}

if (process.argv[1].endsWith("approvals.js"))
  console.log(JSON.stringify(await Promise.all(process.argv.slice(2).map(approve))));
