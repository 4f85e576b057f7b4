// Workflows to administer, and a worker that makes a scenario's calls with this package's client.

import { existsSync } from "node:fs";
import { join } from "node:path";
import { Client, PermanentError, worker, workflow } from "danube-tasks";
import { DIRECTORY, QUEUE } from "./observed.js";

const camelCase = (name) => name.replace(/_(.)/g, (_, next) => next.toUpperCase());
const snakeCase = (name) => name.replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);

function renamed(value, rename) {
  if (Array.isArray(value)) return value.map((each) => renamed(each, rename));
  if (value?.constructor !== Object) return value;
  return Object.fromEntries(Object.entries(value).map(([name, each]) => [rename(name), renamed(each, rename)]));
}

export const call = worker(`${QUEUE}-calls`, { retries: 0 }, async ({ data }) => {
  const { url, ...access } = data.connection;
  const client = new Client(url, { ...access, timeout: 90 });
  try {
    return renamed(await client[camelCase(data.method)](data.target, renamed(data.options, camelCase)), snakeCase);
  } finally {
    await client.close();
  }
});

export const wait = workflow(`${QUEUE}-waits`, async (ctx) => {
  await Promise.all(ctx.data.map((name) => ctx.wait(name)));
});

function ship() {
  if (!existsSync(join(DIRECTORY, "stocked"))) throw new PermanentError("out of stock");
}

export const order = workflow(QUEUE, async (ctx) => {
  await ctx.step("charge", () => null);
  await ctx.defer("refund", `${QUEUE}-refunds`, null, { on: ["failed"] });
  await ctx.step("ship", ship);
});
