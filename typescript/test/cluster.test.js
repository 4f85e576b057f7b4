// Three brokers that replicate their logs.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:net";
import { test } from "node:test";
import { worker } from "danube-tasks";
import { localBroker } from "danube-tasks/testing";
import { connect, range, until } from "./support.js";

async function freeAddresses(count) {
  const servers = range(count).map(() => createServer().listen(0, "127.0.0.1"));
  await Promise.all(servers.map((server) => once(server, "listening")));
  const addresses = servers.map((server) => `127.0.0.1:${server.address().port}`);
  await Promise.all(servers.map((server) => once(server.close(), "close")));
  return addresses;
}

async function startCluster(t) {
  const seeds = await freeAddresses(3);
  const brokers = await Promise.all(
    seeds.map((seed) => localBroker("--raft-addr", seed, "--seed-nodes", seeds.join())),
  );
  t.after(() => Promise.all(brokers.map((broker) => broker.close())));
  await until(async () => /\bhealthy/.test(await brokers[0].ctl("cluster", "status").catch(() => "")));
  return brokers;
}

async function ownerOf(brokers, topic) {
  const [, id] = /Broker ID: (\d+)/.exec(await brokers[0].ctl("topics", "describe", topic));
  const line = (await brokers[0].ctl("brokers", "list")).split("\n").find((line) => line.startsWith(id));
  return brokers.find(({ grpcUrl }) => line.includes(grpcUrl));
}

test("submits, a worker and result waits go on when the queue's owner is killed", async (t) => {
  const brokers = await startCluster(t);
  const finished = await connect(t, brokers[0]).submit("jobs", "finished");
  const owner = await ownerOf(brokers, "jobs");
  const others = brokers.filter((broker) => broker !== owner);
  // One client has to change its broker, and the other's requests are forwarded.
  const direct = connect(t, { url: [owner, ...others].map(({ url }) => url) }, { timeout: "2 min" });
  const forwarded = connect(t, others[0], { timeout: "2 min" });
  const runs = [];
  let isKilled = false;
  const working = await direct.working(
    worker("jobs", { concurrency: 4, lease: "2 min" }, async (ctx) => {
      runs.push(ctx.id);
      if (ctx.data === "running") await until(() => isKilled);
      await ctx.progress("almost");
      return ctx.data;
    }),
  );
  await direct.result(finished);
  const running = await direct.submit("jobs", "running");
  const waits = [direct, forwarded].map((client) => client.result(running));
  await until(() => runs.includes(running));

  await owner.kill();
  isKilled = true;
  const later = range(20).map(async (number) => {
    const client = number % 2 ? direct : forwarded;
    return client.result(await client.submit("jobs", number));
  });
  const results = await Promise.all([direct.result(finished), ...waits, ...later]);
  assert.deepEqual(results, ["finished", "running", "running", ...range(20)]);
  assert.deepEqual(runs, [...new Set(runs)]);
  await Promise.all([working.close(), working.ended]);
});
