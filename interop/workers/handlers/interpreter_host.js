// Runs deliveries for `replays/in_typescript.py`, which takes the broker's place. Both send lines of JSON.

import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { Context, worker, workflow } from "danube-tasks";
import { Interpreter, isRecordedFailure, Outage } from "./interpreter.js";

const DECORATORS = { worker, workflow };
/** For each live delivery, the callbacks of its unanswered requests. Those of a killed one never settle. */
const deliveries = new Map();
let requests = 0;

async function deliver({ delivery, decorator, code, steps, has_entries, attempt, retries, duration }) {
  const unanswered = new Map();
  deliveries.set(delivery, unanswered);
  const send = (fields) => process.stdout.write(`${JSON.stringify({ delivery, ...fields })}\n`);
  const request = (method, ...args) =>
    new Promise((resolve) => {
      unanswered.set(++requests, resolve);
      send({ request: requests, method, args });
    });
  const world = {
    run: (node, key) => request("run", node, key),
    waits: (node) => send({ method: "waits", args: [node] }),
    submits: (node) => send({ method: "submits", args: [node] }),
    got: (node, text) => send({ method: "got", args: [node, text] }),
  };
  const host = {
    append: ({ record }) => request("append", record),
    read: (after) => request("read", after),
    encodeChild: async ({ data }) => ({ text: JSON.stringify(data), attributes: {} }),
    warn: () => undefined,
  };
  const message = { id: "/default/test@0", attempt, attributes: {}, idempotency_key: "key", steps: Number(has_entries) };
  const ctx = new Context(undefined, { message, host, report: () => sleep(5) }, Number);
  const interpret = (ctx) => new Interpreter(ctx, world, duration).run(code);
  const withSource = new Function("interpret", `return (ctx) => interpret(ctx, () => ${steps})`)(interpret);
  const handler = DECORATORS[decorator]("test", { retries, backoff: duration }, withSource);
  try {
    await ctx.drive("", () => handler(ctx));
    send(ctx.parked ? endOfPark(ctx.parked) : { end: "done" });
  } catch (error) {
    send(ctx.parked ? endOfPark(ctx.parked) : endOfError(error, decorator));
  }
}

function endOfPark({ isHold, reason, timeoutMs, wait }) {
  return { end: isHold ? "held" : "parked", reason, timeout_ms: timeoutMs, ...wait };
}

function endOfError(error, decorator) {
  if (isRecordedFailure(error)) return { end: "failed" };
  if (error instanceof Outage && decorator === "worker") return { end: "retry" };
  return { end: "error", reason: error.stack };
}

for await (const line of createInterface({ input: process.stdin })) {
  const message = JSON.parse(line);
  if (message.code) void deliver(message);
  else if (message.is_killed) deliveries.delete(message.delivery);
  else deliveries.get(message.delivery).get(message.request)(message.result ?? undefined);
}
