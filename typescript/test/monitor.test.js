// A client keeps its list of brokers current, and leaves a broker that is silent or cannot serve.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { connect, until } from "./support.js";

const CANNOT_SERVE = "this broker's disk is not responding; connect to another broker";
const urlOf = (name) => `https://${name}.test`;
const retry = (message) => Response.json({ error: { kind: "retry", message } }, { status: 503 });
const hang = ({ signal }) =>
  new Promise((_, reject) => signal.addEventListener("abort", () => reject(signal.reason), { once: true }));

/** Mocks brokers with one-letter names. An entry of `faults` responds for a broker, unless it returns nothing. */
async function mockCluster(t, listed) {
  const cluster = { listed, faults: {}, calls: "", probes: "" };
  const mock = async (url, init) => {
    const name = new URL(url).host[0];
    const isProbe = url.endsWith("/v1/brokers");
    cluster[isProbe ? "probes" : "calls"] += name;
    const brokers = [...cluster.listed].map(urlOf);
    const body = isProbe ? { brokers } : { subscriptions: ["workers"] };
    const faulty = await cluster.faults[name]?.(init, isProbe);
    return faulty ?? Response.json(body, { headers: { "x-danube-brokers": brokers.join() } });
  };
  const client = connect(t, { url: urlOf("a") }, { fetch: mock, timeout: "5 min" });
  cluster.call = () => client.resume("jobs@0");
  await cluster.call();
  return Object.assign(cluster, { client, calls: "" });
}

// These tests mostly wait.
describe("the monitor", { concurrency: true }, () => {
  test("an idle client learns of a broker that replaces all that it knew", async (t) => {
    const cluster = await mockCluster(t, "ab");
    await until(() => cluster.probes);
    cluster.listed = "ac";
    await until(() => cluster.probes.length > 1);
    cluster.faults.a = () => Promise.reject(new Error("down"));
    await cluster.call();
    assert.equal(cluster.calls, "ac");
  });

  test("a request leaves a broker that cannot serve, and does not return to it", async (t) => {
    const cluster = await mockCluster(t, "abc");
    cluster.faults.a = (init, isProbe) => (isProbe ? retry(CANNOT_SERVE) : hang(init));
    cluster.faults.b = (_, isProbe) => (isProbe ? undefined : retry("the topic is failing over"));
    await cluster.call();
    assert.equal(cluster.calls, "abc");
    assert.ok(cluster.probes.startsWith("a"));
  });

  test("a request leaves a silent broker before its own timeout", async (t) => {
    const cluster = await mockCluster(t, "ab");
    let reason;
    cluster.faults.a = (init, isProbe) => hang(init).finally(() => (reason = isProbe ? reason : init.signal.reason));
    await cluster.call();
    assert.equal(cluster.calls, "ab");
    assert.match(reason.message, /no response to a probe/);
  });

  test("a stream leaves a broker that cannot serve", async (t) => {
    const cluster = await mockCluster(t, "ab");
    const end = 'id: 1\nevent: end\ndata: {"state":"done"}\n\n';
    const stream = (body) => new Response(body, { headers: { "content-type": "text/event-stream" } });
    cluster.faults.a = (_, isProbe) => (isProbe ? retry(CANNOT_SERVE) : stream(new ReadableStream()));
    cluster.faults.b = (_, isProbe) => (isProbe ? undefined : stream(end));
    const alive = setInterval(() => undefined, 1000);
    t.after(() => clearInterval(alive));
    const { value } = await cluster.client.output("jobs@0").next();
    assert.deepEqual([value.kind, cluster.calls], ["end", "ab"]);
  });

  test("a broker that denies the probe keeps its requests", async (t) => {
    const cluster = await mockCluster(t, "ab");
    const denied = () => Response.json({ error: { kind: "denied", message: "no" } }, { status: 403 });
    cluster.faults.a = async (_, isProbe) => (isProbe ? denied() : void (await until(() => cluster.probes.length > 1)));
    await cluster.call();
    assert.equal(cluster.calls, "a");
  });
});
