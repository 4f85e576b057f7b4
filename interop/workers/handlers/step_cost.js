// The same steps under both decorators, for `step_cost.py`.

import { worker, workflow } from "danube-tasks";
import { QUEUE } from "./observed.js";

const charge = (order, number) => number;

/** Returns the CPU time of the process, in seconds. */
async function steps(ctx) {
  for (let number = 0; number < ctx.data.steps; number++) await ctx.step("charge", charge, { args: [ctx.data.order, number] });
  const { user, system } = process.cpuUsage();
  return (user + system) / 1e6;
}

export const asWorker = worker(`${QUEUE}-async-worker`, { concurrency: 64 }, steps);
export const asWorkflow = workflow(`${QUEUE}-async-workflow`, { concurrency: 64 }, steps);
