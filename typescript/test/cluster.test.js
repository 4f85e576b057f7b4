// Three brokers that replicate their logs.

import assert from "node:assert/strict";
import { test } from "node:test";
import { NoResponder, worker } from "danube-tasks";
import { lossyProxy } from "./proxy.js";
import { connect, localBroker, puppet, range, until } from "./support.js";

/** An address of this process alone, so that no other server takes a port before its broker starts. */
const HOST = process.platform === "linux" ? `127.253.${(process.pid >> 8) & 255}.${process.pid & 255}` : "127.0.0.1";
let nextPort = 7700;

async function startCluster(t) {
  const seeds = range(3).map(() => `${HOST}:${nextPort++}`);
  const starts = seeds.map((seed) => localBroker("--raft-addr", seed, "--seed-nodes", seeds.join()));
  // If one start fails, the other brokers must end too.
  t.after(async () => Promise.all((await Promise.allSettled(starts)).map(({ value }) => value?.close())));
  const brokers = await Promise.all(starts);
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
  // One client has to discover another broker, and the other's requests are forwarded.
  const direct = connect(t, owner, { timeout: "2 min" });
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

test("three idle workers of one slot run three tasks of three partitions at once", async (t) => {
  const brokers = await startCluster(t);
  await brokers[0].ctl(..."topics create jobs --intent task_queue --partitions 3".split(" "));
  const clients = brokers.map((broker) => connect(t, broker, { timeout: "2 min" }));
  const workers = await Promise.all(clients.map((client) => puppet(client, "jobs")));
  const tasks = await Promise.all(range(3).map(() => clients[0].submit("jobs")));
  assert.equal(new Set(tasks.map((task) => task.split("@")[0])).size, 3);
  const running = await Promise.all(workers.map(({ next }) => next()));
  for (const ctx of running) ctx.finish(ctx.attempt);
  assert.deepEqual(await Promise.all(tasks.map((task) => clients[0].result(task))), [1, 1, 1]);
  await Promise.all(clients.map((client) => client.close()));
});

test("an exclusive consumer and requests work through any broker, and outlast a failover", async (t) => {
  const brokers = await startCluster(t);
  await connect(t, brokers[0]).submit("log", 0);
  const owner = await ownerOf(brokers, "log");
  // Each request goes to the next broker, as behind a load balancer.
  let [live, turn] = [brokers, 0];
  const balanced = (url, init) => fetch(live[turn++ % live.length].url + url.slice(owner.url.length), init);
  const client = connect(t, owner, { timeout: "2 min", discover: false, fetch: balanced });
  const messages = await client.subscribe("log", "s", { type: "exclusive" });
  for (const number of range(5)) {
    const message = await messages.receive();
    assert.deepEqual([message.data, message.attempt, await message.ack()], [number, 1, true]);
    if (number < 4) await client.publish("log", number + 1);
  }
  await client.working(worker("echo", (ctx) => ctx.data));
  for (const number of range(5)) assert.equal(await client.request("echo", number), number);

  await owner.kill();
  live = brokers.filter((broker) => broker !== owner);
  await client.publish("log", "later");
  assert.equal((await messages.receive()).data, "later");
  await client.close();
});

test("a submit whose response is lost is stored once through a failover", async (t) => {
  const brokers = await startCluster(t);
  await connect(t, brokers[0]).submit("jobs");
  const owner = await ownerOf(brokers, "jobs");
  const proxy = await lossyProxy(t, owner);
  const client = connect(t, proxy, { timeout: "2 min" });
  await client.submit("jobs");
  const [task] = await Promise.all([client.submit("jobs"), proxy.swallow(() => owner.kill())]);
  const next = await client.submit("jobs");
  assert.equal(task, "/default/jobs@2");
  const events = client.events("jobs", { from: 2 });
  for (const id of [task, next]) assert.equal((await events.next()).value.id, id);
});

test("tasks without a key avoid a partition that is lost with its broker", async (t) => {
  const brokers = await startCluster(t);
  await brokers[0].ctl(..."topics create jobs --intent task_queue --partitions 3 --persistence wal".split(" "));
  const owner = await ownerOf(brokers, "jobs-part-0");
  const [other] = brokers.filter((broker) => broker !== owner);
  await owner.kill();
  await until(async () => /\baway\b/.test(await other.ctl("brokers", "list").catch(() => "")));
  const client = connect(t, other);
  const tasks = await Promise.all(range(9).map(() => client.submit("jobs")));
  assert.equal(new Set(tasks.filter((task) => !task.includes("part-0"))).size, 9);
  const post = (action, body) =>
    fetch(`${other.url}/v1/topics/default/jobs:${action}`, {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify(body),
    }).then((response) => response.json());
  assert.deepEqual(await post("create", {}), {});
  assert.equal((await post("attach", { subscription: "s", consumer: "c" })).topics.length, 3);
  await assert.rejects(client.request("jobs"), NoResponder);
});

test("the offsets that a failover skips are not listed as tasks", async (t) => {
  const brokers = await startCluster(t);
  const first = connect(t, brokers[0]);
  const ids = await Promise.all(range(3).map(() => first.submit("jobs")));
  const owner = await ownerOf(brokers, "jobs");
  const other = brokers.find((broker) => broker !== owner);
  await owner.kill();
  const client = connect(t, other, { timeout: "2 min" });
  ids.push(await client.submit("jobs"));
  assert.notEqual(ids[3], "/default/jobs@3");
  const check = async () => {
    const listed = (await client.tasks("jobs")).map(({ id }) => id);
    assert.deepEqual(listed, ids);
    const { states } = JSON.parse(await other.ctl("tasks", "list", "--output", "json"));
    assert.deepEqual(states, { waiting: 4 });
    await assert.rejects(client.result("jobs@3", { timeout: 60 }), { name: "ResultExpired" });
  };
  await check();
  await other.ctl("topics", "create-subscription", "jobs", "--subscription", "workers");
  await check();
});
