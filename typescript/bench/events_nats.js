// NATS JetStream's side of `compare_events.js`, with a stream in files and the default sync interval.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { jetstream, jetstreamManager } from "@nats-io/jetstream";
import { connect } from "@nats-io/transport-node";

/** Starts a server on a free loopback port, and returns its address once it is ready. */
async function serve(directory) {
  const flags = ["--jetstream", "--store_dir", directory, "--addr", "127.0.0.1", "--port", "-1"];
  const server = spawn("nats-server", flags, { stdio: ["ignore", "ignore", "pipe"] });
  process.once("exit", () => server.kill("SIGKILL"));
  let address;
  for await (const line of createInterface(server.stderr)) {
    address ??= /client connections on (\S+)/.exec(line)?.[1];
    if (line.includes("Server is ready")) break;
  }
  if (!address) throw new Error("nats-server does not start");
  server.stderr.resume();
  return { server, address };
}

export async function start() {
  const directory = mkdtempSync(join(tmpdir(), "nats-"));
  const { server, address } = await serve(directory);
  const connection = await connect({ servers: address });
  const manager = await jetstreamManager(connection);
  const client = jetstream(connection);
  return {
    async open(topic) {
      await manager.streams.add({ name: topic, subjects: [topic] });
      const consume = async (name, options) => {
        await manager.consumers.add(topic, { durable_name: name, ack_policy: "explicit" });
        return (await client.consumers.get(topic, name)).consume(options);
      };
      return {
        publish: (event) => client.publish(topic, JSON.stringify(event)),
        async confirmedLoop(isLast) {
          for await (const message of await consume("confirmed")) {
            const isDone = isLast(message.json());
            await message.ackAck();
            if (isDone) break;
          }
        },
        async unconfirmedLoop(isLast) {
          for await (const message of await consume("plain")) {
            const isDone = isLast(message.json());
            message.ack();
            if (isDone) break;
          }
          await connection.flush();
        },
        async handler(isLast) {
          let finish;
          const finished = new Promise((resolve) => (finish = resolve));
          const callback = (message) => {
            if (isLast(message.json())) finish();
            message.ack();
          };
          const messages = await consume("handler", { callback });
          await finished;
          messages.stop();
          await connection.flush();
        },
      };
    },
    async close() {
      await connection.close();
      server.kill();
      await once(server, "exit");
      rmSync(directory, { recursive: true });
    },
  };
}
