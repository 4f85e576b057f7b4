// A submitter, a worker, a publisher and a subscriber, each with a client of its own. See steady.py.

import { readFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { Client, worker } from "danube-tasks";
import { DIRECTORY, QUEUE, record } from "./observed.js";

const EVENTS = `${QUEUE}-events`;
const INTERVAL_MS = 500;
const TIMEOUT_S = 600;

const connect = () => new Client(process.env.DANUBE_HTTP_ADDR, { timeout: TIMEOUT_S });
const note = (what, round) => record(what, undefined, { round });

const echo = worker(QUEUE, (ctx) => {
  note("worked", ctx.data);
  return ctx.data;
});

async function* rounds() {
  for (; ; await sleep(INTERVAL_MS)) {
    const text = readFileSync(join(DIRECTORY, "round"), "utf8");
    if (text) yield Number(text);
    else note("idle", 0);
  }
}

async function submit(client) {
  for await (const number of rounds()) {
    const task = await client.submit(QUEUE, number);
    note("submitted", number);
    void client.result(task, { timeout: TIMEOUT_S }).then((result) => note("finished", result));
  }
}

async function publish(client) {
  for await (const number of rounds()) {
    await client.publish(EVENTS, number);
    note("published", number);
  }
}

async function subscribe(client) {
  for await (const message of await client.subscribe(EVENTS, "steady")) {
    note("received", message.data);
    await message.ack();
  }
}

await Promise.all([connect().serve(echo), submit(connect()), publish(connect()), subscribe(connect())]);
