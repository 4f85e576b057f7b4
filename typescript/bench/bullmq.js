// BullMQ on a Redis that syncs every write. Its worker connects before the timing begins.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtemp, rm } from "node:fs/promises";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Queue, Worker } from "bullmq";
import { Redis } from "ioredis";

async function startRedis(dir) {
  const free = createServer().listen(0, "127.0.0.1");
  await once(free, "listening");
  const { port } = free.address();
  await once(free.close(), "close");
  const settings = {
    bind: "127.0.0.1",
    port,
    dir,
    save: "",
    appendonly: "yes",
    appendfsync: "always",
    "auto-aof-rewrite-percentage": 0,
  };
  const server = spawn(
    "redis-server",
    Object.entries(settings).flatMap(([name, value]) => [`--${name}`, String(value)]),
  );
  process.once("exit", () => server.kill("SIGKILL"));
  await new Promise((resolve, reject) => {
    server.stdout.on("data", (text) => text.includes("Ready to accept") && resolve());
    server.once("exit", () => reject(new Error("redis-server does not start")));
  });
  return { server, port };
}

export async function start({ concurrency }) {
  const dir = await mkdtemp(join(tmpdir(), "bullmq-"));
  const { server, port } = await startRedis(dir);
  const connection = new Redis({ host: "127.0.0.1", port, maxRetriesPerRequest: null });
  await connection.ping();
  const queue = new Queue("q0", { connection });
  return {
    submit: ([tasks]) => queue.addBulk(tasks.map((data) => ({ name: "task", data }))),
    async worker(tasks, handle) {
      const worker = new Worker("q0", async (job) => handle(job.data), { connection, concurrency, autorun: false });
      await worker.waitUntilReady();
      return {
        run: () =>
          new Promise((resolve, reject) => {
            worker.on("completed", () => --tasks || resolve());
            worker.run().catch(reject);
          }),
        close: () => worker.close(),
      };
    },
    async close() {
      await queue.close();
      await connection.quit();
      server.kill("SIGKILL");
      await once(server, "exit");
      await rm(dir, { recursive: true });
    },
  };
}
