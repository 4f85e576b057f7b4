// Runs the turns of one system for `compare.js`, which sends the number of tasks of each.

import assert from "node:assert/strict";
import { on } from "node:events";

const CONCURRENCY = 100;
const [name, queues] = [process.argv[2], Number(process.argv[3])];
const turns = on(process, "message", { close: ["disconnect"] });
const system = await (await import(`./${name}.js`)).start({ queues, concurrency: CONCURRENCY });

async function rate(tasks, action) {
  const began = performance.now();
  await action();
  return Math.round((1000 * tasks) / (performance.now() - began));
}

try {
  for await (const [tasks] of turns) {
    const byQueue = Array.from({ length: queues }, () => []);
    for (let number = 0; number < tasks; number++) byQueue[number % queues].push({ number, padding: "x".repeat(996) });
    const submit = await rate(tasks, () => system.submit(byQueue));
    const handled = [];
    const worker = await system.worker(tasks, ({ number }) => handled.push(number));
    const work = await rate(tasks, worker.run);
    await worker.close();
    assert.deepEqual([handled.length, new Set(handled).size], [tasks, tasks]);
    process.send({ submit, work });
  }
} finally {
  await system.close();
}
