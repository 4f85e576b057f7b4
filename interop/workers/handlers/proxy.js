import { Client, Refused, worker } from "danube-tasks";
import { gate, QUEUE, record } from "./observed.js";

const times = (length, call) => Promise.all(Array.from({ length }, call));

async function submit(ctx, { count, size, gets = 0 }) {
  const queue = `${QUEUE}-${ctx.id.split("@")[1]}-${ctx.attempt}`;
  const submits = times(count, () => ctx.client.submit(queue, "é".repeat(size / 2)));
  const [tasks] = await Promise.all([submits, times(gets, () => ctx.client.get(ctx.id))]);
  return { queue, tasks };
}

async function exceed(ctx, { size }) {
  return {
    submit: await ctx.client.submit(`${QUEUE}-large`, "x".repeat(size)).catch(String),
    missing: await ctx.client.get(`${QUEUE}-missing@0`).catch(String),
  };
}

async function misdirect(ctx, { address }) {
  const client = new Client(address, { timeout: "200ms" });
  try {
    await client.serve(proxied);
  } catch (error) {
    if (error instanceof Refused) return error.message;
    throw error;
  } finally {
    await client.close();
  }
}

const answer = (ctx, { size }) => "x".repeat(size);

export const proxied = worker(QUEUE, { concurrency: 8, retries: 5, backoff: "1ms" }, async (ctx) => {
  if (ctx.data.gate) {
    record("waiting", ctx);
    await gate(ctx.data.gate);
  }
  try {
    return await { submit, exceed, misdirect, answer }[ctx.data.do](ctx, ctx.data);
  } catch (error) {
    record("failed", ctx, { error: String(error) });
    throw error;
  }
});
