// Danube's side of `compare_events.js`, on an `event_stream`.

import assert from "node:assert/strict";
import { Client, worker } from "../dist/index.js";
import { localBroker } from "../dist/testing.js";

export async function start() {
  const broker = await localBroker();
  // The library warns of any ack that was stale.
  const client = new Client(broker.url, { logger: { info: () => {}, warn: console.error, error: assert.fail } });
  const start = "earliest";
  return {
    async open(topic) {
      await broker.ctl("topics", "create", topic, "--intent", "event_stream");
      return {
        publish: (event) => client.publish(topic, event),
        async confirmedLoop(isLast) {
          for await (const message of await client.subscribe(topic, "confirmed", { start })) {
            const isDone = isLast(message.data);
            await message.ack();
            if (isDone) break;
          }
        },
        async unconfirmedLoop(isLast) {
          for await (const message of await client.subscribe(topic, "auto", { start, autoAck: true })) {
            if (!isLast(message.data)) continue;
            await message.ack();
            break;
          }
        },
        async handler(isLast, concurrency) {
          let finish;
          const finished = new Promise((resolve) => (finish = resolve));
          const handle = (ctx) => {
            if (isLast(ctx.data)) finish();
          };
          const working = await client.working(worker(topic, { subscription: "handler", start, concurrency }, handle));
          await finished;
          await working.close();
        },
      };
    },
    async close() {
      await client.close();
      await broker.close();
    },
  };
}
