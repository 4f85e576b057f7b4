// Measures a worker on Danube and on BullMQ, by turns. It needs `redis-server` on the PATH. In `typescript/`:
//
//   npm ci && npm run build && npm ci --prefix bench
//   DANUBE_BIN=../target/release/danube node bench/compare.js [--queues 1,1000] [--tasks 10000] [--rounds 3]
//
// Each turn submits 1 KiB tasks round-robin over the queues, and then times a worker with concurrency 100 from its
// start until every result is stored. Both servers sync each write before they respond. The first turn is not counted.
// Each system's client runs in a process of its own.

import assert from "node:assert/strict";
import { fork } from "node:child_process";
import { once } from "node:events";
import { parseArgs } from "node:util";

const flag = (value) => ({ type: "string", default: value });
const { values } = parseArgs({ options: { queues: flag("1,1000"), tasks: flag("10000"), rounds: flag("3") } });
const median = (rates) => rates.toSorted((a, b) => a - b)[rates.length >> 1];
const summary = (rates) => `${median(rates)} tasks/s (${Math.min(...rates)} to ${Math.max(...rates)})`;

function start(name, queues) {
  const child = fork(new URL("turns.js", import.meta.url), [name, queues]);
  const exited = once(child, "exit");
  const turn = async (tasks) => {
    child.send(tasks);
    const [rates] = await Promise.race([once(child, "message"), exited]);
    assert.ok(rates?.work, `${name} has failed`);
    return rates;
  };
  return { name, child, exited, turn, submit: [], work: [] };
}

for (const queues of values.queues.split(",")) {
  const systems = [start("danube", queues), start("bullmq", queues)];
  for (const { turn } of systems) await turn(Math.max(2000, Number(queues)));
  for (let round = 0; round < Number(values.rounds); round++) {
    for (const { turn, submit, work } of systems) {
      const rates = await turn(Number(values.tasks));
      submit.push(rates.submit);
      work.push(rates.work);
    }
  }
  for (const { name, child, exited, submit, work } of systems) {
    console.log(`${queues} queue(s)  ${name}  worker ${summary(work)}  submit ${summary(submit)}`);
    child.disconnect();
    await exited;
  }
  const ratio = median(systems[0].work) / median(systems[1].work);
  console.log(`${queues} queue(s)  Danube's worker has ${ratio.toFixed(2)} times BullMQ's throughput (target 1.5)`);
}
