// Danube with its defaults. One worker serves many queues through a pattern.

import assert from "node:assert/strict";
import { Client, worker } from "../dist/index.js";
import { localBroker } from "../dist/testing.js";

export async function start({ queues, concurrency }) {
  const broker = await localBroker();
  let onStored;
  // Counts the confirmed acks, as BullMQ's `completed` event does.
  const counting = async (url, init) => {
    const response = await fetch(url, init);
    if (response.ok && url.endsWith("/settle")) onStored(JSON.parse(init.body).ack?.length ?? 0);
    return response;
  };
  // The worker warns of any ack that was stale.
  const logger = { info: () => {}, warn: console.error, error: assert.fail };
  const options = { timeout: "2 min", fetch: counting, logger };
  // Like BullMQ's queues, the submitter stays open between turns. It thus remembers that no queue has a schema.
  const [submitter, client] = [new Client(broker.url, options), new Client(broker.url, options)];
  return {
    submit: (byQueue) =>
      Promise.all(byQueue.flatMap((tasks, queue) => tasks.map((data) => submitter.submit(`q${queue}`, data)))),
    worker: (tasks, handle) => ({
      async run() {
        const stored = new Promise((resolve) => (onStored = (count) => (tasks -= count) <= 0 && resolve()));
        await client.working(worker(queues === 1 ? "q0" : "*", { concurrency }, (ctx) => handle(ctx.data)));
        await stored;
      },
      close: () => client.close(),
    }),
    async close() {
      await submitter.close();
      await broker.close();
    },
  };
}
