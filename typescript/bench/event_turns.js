// Runs the turns of one system for `compare_events.js`, which sends the topic and the number of events of each.

import assert from "node:assert/strict";
import { on } from "node:events";

const WINDOW = 100;
const EVENT = { order: 17, status: "paid", note: "x".repeat(160) };
const turns = on(process, "message", { close: ["disconnect"] });
const system = await (await import(`./events_${process.argv[2]}.js`)).start();

async function measure(count, work) {
  const began = performance.now();
  const cpuBefore = process.cpuUsage();
  await work();
  const { user, system } = process.cpuUsage(cpuBefore);
  const rate = Math.round((1000 * count) / (performance.now() - began));
  return { rate, cpuMicros: Math.round((user + system) / count) };
}

/** Returns a function that checks an event, and returns whether it is the last of `count`. */
function counter(count) {
  let seen = 0;
  return (event) => {
    assert.equal(event.order, EVENT.order);
    return ++seen === count;
  };
}

/** A tenth of the events are published one at a time. */
async function turn(topic, events) {
  const singles = Math.floor(events / 10);
  const perLane = Math.floor((events - singles) / WINDOW);
  const published = 1 + singles + perLane * WINDOW;
  const publish = async (count) => {
    for (let sent = 0; sent < count; sent++) await topic.publish(EVENT);
  };
  const lanes = () => Promise.all(Array.from({ length: WINDOW }, () => publish(perLane)));
  const read = (reader) => measure(published, () => reader(counter(published)));
  await publish(1);
  return {
    "publish, one at a time": await measure(singles, () => publish(singles)),
    [`publish, ${WINDOW} in flight`]: await measure(perLane * WINDOW, lanes),
    "loop, each ack confirmed": await read(topic.confirmedLoop),
    "loop, acks not awaited": await read(topic.unconfirmedLoop),
    handler: await read((isLast) => topic.handler(isLast, WINDOW)),
  };
}

try {
  for await (const [{ topic, events }] of turns) process.send(await turn(await system.open(topic), events));
} finally {
  await system.close();
}
