// Measures events per second through the clients of Danube and NATS JetStream, by turns. `cargo xtask compare events`
// runs it. To run it by hand, put `nats-server` on the PATH, and in `typescript/`:
//
//   npm ci && npm run build && npm ci --prefix bench
//   DANUBE_BIN=../target/release/danube node bench/compare_events.js [--events 20000] [--rounds 3]
//
// Each client is used as its guide shows, in a process of its own. An event is a JSON object of about 200 bytes, which
// every reader decodes and checks. Both servers confirm a write before its fsync. A turn has a new topic, and a reader's
// time includes subscribing. The first turn is not counted, and the systems alternate in going first.
//
// NATS's plain ack does not wait for the server, so it is compared with `autoAck`, whose acks are confirmed in batches.
// NATS's handler is a callback without a lease or a limit on concurrency. Danube's is a worker, whose time includes its
// last ack.

import assert from "node:assert/strict";
import { fork } from "node:child_process";
import { once } from "node:events";
import { appendFileSync } from "node:fs";
import { parseArgs } from "node:util";

const flag = (value) => ({ type: "string", default: value });
const { values } = parseArgs({ options: { events: flag("20000"), rounds: flag("3") } });
const median = (numbers) => numbers.toSorted((a, b) => a - b)[numbers.length >> 1];

/** Passes a figure to `cargo xtask compare`, as `interop/common/samples.py` does. */
function record(workload, system, value) {
  const sample = { table: "TypeScript events", workload, system, value, unit: "/s", better: "higher" };
  if (process.env.COMPARE_SAMPLES) appendFileSync(process.env.COMPARE_SAMPLES, `${JSON.stringify(sample)}\n`);
}

function start(name) {
  const child = fork(new URL("event_turns.js", import.meta.url), [name.toLowerCase()]);
  const exited = once(child, "exit");
  const turn = async (topic, events) => {
    child.send({ topic, events });
    const [figures] = await Promise.race([once(child, "message"), exited]);
    assert.ok(figures?.handler, `${name} has failed`);
    return figures;
  };
  return { name, child, exited, turn, turns: [] };
}

const [events, rounds] = [values.events, values.rounds].map(Number);
assert.ok(events >= 200 && rounds >= 1, "give at least one round and 200 events");
const systems = [start("Danube"), start("NATS")];
try {
  for (const { turn } of systems) await turn("warm", events);
  for (let round = 0; round < rounds; round++) {
    for (const { name, turn, turns } of round % 2 ? systems.toReversed() : systems) {
      const figures = await turn(`events${round}`, events);
      turns.push(figures);
      for (const [workload, { rate }] of Object.entries(figures)) record(`TypeScript: ${workload}`, name, rate);
    }
  }
} finally {
  for (const { child, exited } of systems) {
    if (child.connected) child.disconnect();
    await exited;
  }
}
for (const workload of Object.keys(systems[0].turns[0])) {
  const medianOf = ({ turns }, figure) => median(turns.map((figures) => figures[workload][figure]));
  const [own, peer] = systems.map((system) => medianOf(system, "rate"));
  const summaries = systems.map(
    (system) => `${system.name} ${medianOf(system, "rate")}/s (${medianOf(system, "cpuMicros")} µs of client CPU)`,
  );
  console.log(`${workload.padEnd(25)}  ${(own / peer).toFixed(2)} of NATS  ${summaries.join("  ")}`);
}
