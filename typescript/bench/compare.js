// Measures a worker of Danube and of BullMQ, on one queue and on many, by turns. `cargo xtask compare typescript` runs
// it. To run it by hand, put `redis-server` on the PATH, and in `typescript/`:
//
//   npm ci && npm run build && npm ci --prefix bench
//   DANUBE_BIN=../target/release/danube node bench/compare.js [--queues 1000] [--tasks 10000] [--rounds 3]
//
// Each turn submits 1 KiB tasks round-robin over the queues, and then times a worker with concurrency 100 from its
// start until every result is stored. Both servers sync each write before they respond. The first turn is not counted.
// Each system's client runs in a process of its own. The systems alternate in going first.

import assert from "node:assert/strict";
import { fork } from "node:child_process";
import { once } from "node:events";
import { appendFileSync } from "node:fs";
import { parseArgs } from "node:util";

const flag = (value) => ({ type: "string", default: value });
const { values } = parseArgs({ options: { queues: flag("1000"), tasks: flag("10000"), rounds: flag("3") } });
const median = (rates) => rates.toSorted((a, b) => a - b)[rates.length >> 1];
const summary = (rates) => `${median(rates)} tasks/s (${Math.min(...rates)} to ${Math.max(...rates)})`;

/** Passes a figure to `cargo xtask compare`, as `interop/common/samples.py` does. */
function record(workload, system, value, unit = "/s", better = "higher") {
  const sample = { table: "TypeScript tasks", workload, system, value, unit, better };
  if (process.env.COMPARE_SAMPLES) appendFileSync(process.env.COMPARE_SAMPLES, `${JSON.stringify(sample)}\n`);
}

function start(name, queues) {
  const child = fork(new URL("turns.js", import.meta.url), [name.toLowerCase(), queues]);
  const exited = once(child, "exit");
  const turn = async (tasks) => {
    child.send(tasks);
    const [rates] = await Promise.race([once(child, "message"), exited]);
    assert.ok(rates?.work, `${name} has failed`);
    return rates;
  };
  return { name, queues, child, exited, turn, submit: [], work: [] };
}

const [queues, tasks, rounds] = [values.queues, values.tasks, values.rounds].map(Number);
assert.ok(queues >= 1 && tasks >= queues && rounds >= 1, "give positive numbers, and at least one task for each queue");
const pairs = [1, queues].map((count) => [start("Danube", count), start("BullMQ", count)]);
const systems = pairs.flat();
for (const { turn } of systems) await turn(Math.max(tasks >> 1, queues));
for (let round = 0; round < rounds; round++) {
  const order = pairs.flatMap((pair) => (round % 2 ? pair.toReversed() : pair));
  for (const { name, queues, turn, submit, work } of order) {
    const rates = await turn(tasks);
    submit.push(rates.submit);
    work.push(rates.work);
    const label = queues === 1 ? "one queue" : `${queues.toLocaleString("en")} queues`;
    record(`TypeScript submits, ${label}`, name, rates.submit);
    record(`TypeScript worker, ${label}`, name, rates.work);
    if (queues > 1) {
      const oneQueue = systems.find((system) => system.name === name).submit[round];
      record(`TypeScript submits, ${label} against one`, name, (100 * rates.submit) / oneQueue, " %", null);
    }
  }
}
for (const { name, queues, child, exited, submit, work } of systems) {
  console.log(`${name}, ${queues} queue(s): worker ${summary(work)}, submit ${summary(submit)}`);
  child.disconnect();
  await exited;
}
