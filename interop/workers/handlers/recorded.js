// Runs generated code on a release's package, for `replays/record.py`. A task's result is what each call has got.

import { PermanentError, worker, workflow } from "danube-tasks";
import { CHILDREN, Interpreter } from "./interpreter.js";
import { QUEUE, record } from "./observed.js";

let tokens = 0;

export const main = workflow(QUEUE, { concurrency: 8, retries: 0 }, async (ctx) => {
  const values = {};
  const world = {
    run: (node) => ({ token: `<${node.call} ${++tokens}>` }),
    waits: (node) => record("waits", ctx, { node }),
    got: (node, text) => (values[node.call] = text),
  };
  await new Interpreter(ctx, world, "1s").run(ctx.data);
  return values;
});

export const child = worker(CHILDREN, (ctx) => {
  const token = `<${ctx.data.call} ${++tokens}>`;
  if (ctx.data.mode) throw new PermanentError(token);
  return token;
});
