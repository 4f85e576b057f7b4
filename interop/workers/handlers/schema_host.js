// Runs producers and consumers for `schemas/libraries.py`. Each line of the input is a call, and gets one line of JSON.

import { EventEmitter, on } from "node:events";
import { createInterface } from "node:readline";
import { Client, DanubeError, worker } from "danube-tasks";

const connect = () => new Client(process.argv[2], { timeout: 600, logger: { ...console, info: () => undefined } });
const client = connect();
/** For each subscription, the iterator of what it has received, and what stops it. */
const consumers = new Map();

const failureOf = (error) => ({ type: error.name, message: error.message });

const methods = {
  async publish({ topic, subject, version, is_restarted }, value) {
    const publisher = is_restarted ? connect() : client;
    try {
      await publisher.publish(topic, value, { schema: subject ?? undefined, schemaVersion: version });
    } catch (error) {
      if (!(error instanceof DanubeError)) throw error;
      return failureOf(error);
    } finally {
      if (is_restarted) await publisher.close();
    }
  },

  async start({ topic, subscription, version, is_handler }) {
    const events = new EventEmitter();
    const inbox = on(events, "message");
    const handle = (message) => void events.emit("message", describe(message));
    const options = { start: "earliest", readerVersion: version ?? undefined };
    if (is_handler) {
      const running = await client.working(worker(topic, { subscription, ...options }, handle));
      consumers.set(subscription, { inbox, running });
    } else {
      const running = await client.subscribe(topic, subscription, { autoAck: true, ...options });
      consumers.set(subscription, { inbox, running });
      void loop(running, handle);
    }
  },

  async receive({ subscription }, count) {
    const { inbox } = consumers.get(subscription);
    const messages = [];
    while (messages.length < count) messages.push(...(await inbox.next()).value);
    return messages;
  },

  async reset() {
    await Promise.all([...consumers.values()].map(({ running }) => running.close()));
    consumers.clear();
  },
};

async function loop(messages, handle) {
  for await (const message of messages) handle(message);
}

function describe(message) {
  const offset = Number(message.id.split("@")[1]);
  try {
    return { offset, data: message.data };
  } catch (error) {
    return { offset, failure: failureOf(error) };
  }
}

function toTagged(key, converted) {
  const value = this[key];
  if (value instanceof Uint8Array) return { "#bytes": Buffer.from(value).toString("hex") };
  if (value instanceof Date) return { "#date": value.toISOString() };
  if (typeof value === "bigint") return { "#bigint": String(value) };
  if (typeof value === "number" && !Number.isSafeInteger(value)) return { "#number": String(value) };
  return converted;
}

function fromTagged(_, value) {
  if (value?.["#bytes"] !== undefined) return Uint8Array.from(Buffer.from(value["#bytes"], "hex"));
  if (value?.["#date"]) return new Date(value["#date"]);
  if (value?.["#bigint"]) return BigInt(value["#bigint"]);
  return value;
}

for await (const line of createInterface({ input: process.stdin })) {
  const [method, ...parameters] = JSON.parse(line, fromTagged);
  const result = await methods[method](...parameters);
  process.stdout.write(`${JSON.stringify(result ?? null, toTagged)}\n`);
}
