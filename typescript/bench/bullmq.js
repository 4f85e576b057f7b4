// BullMQ on a Redis that syncs every write. A worker serves one queue, so each queue has its own, with a connection
// and at least one of the slots. The workers connect before the timing begins. Jobs are submitted in chunks,
// several at a time, so that Node.js encodes one while Redis stores another.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtemp, rm } from "node:fs/promises";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Queue, Worker } from "bullmq";
import { Redis } from "ioredis";

const CHUNK_JOBS = 1000;
const CHUNKS_IN_FLIGHT = 4;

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

async function submit(queue, tasks) {
  let next = 0;
  const sendChunks = async () => {
    while (next < tasks.length) {
      const chunk = tasks.slice(next, next + CHUNK_JOBS);
      next += chunk.length;
      await queue.addBulk(chunk.map((data) => ({ name: "task", data })));
    }
  };
  await Promise.all(Array.from({ length: CHUNKS_IN_FLIGHT }, sendChunks));
}

export async function start({ queues: queueCount, concurrency }) {
  const dir = await mkdtemp(join(tmpdir(), "bullmq-"));
  const { server, port } = await startRedis(dir);
  const connection = new Redis({ host: "127.0.0.1", port, maxRetriesPerRequest: null });
  await connection.ping();
  // Every queue and worker listens to the shared connection.
  connection.setMaxListeners(0);
  const queues = Array.from({ length: queueCount }, (_, index) => new Queue(`q${index}`, { connection }));
  const options = { connection, concurrency: Math.ceil(concurrency / queueCount), autorun: false };
  return {
    submit: (byQueue) => Promise.all(byQueue.map((tasks, index) => submit(queues[index], tasks))),
    async worker(tasks, handle) {
      const workers = queues.map(({ name }) => new Worker(name, async (job) => handle(job.data), options));
      await Promise.all(workers.map((worker) => worker.waitUntilReady()));
      return {
        run: () =>
          new Promise((resolve, reject) => {
            for (const worker of workers) {
              worker.on("completed", () => --tasks || resolve());
              worker.run().catch(reject);
            }
          }),
        close: () => Promise.all(workers.map((worker) => worker.close())),
      };
    },
    async close() {
      await Promise.all(queues.map((queue) => queue.close()));
      await connection.quit();
      server.kill("SIGKILL");
      await once(server, "exit");
      await rm(dir, { recursive: true });
    },
  };
}
