// Certificate authorities, and the choice among addresses.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { Client, worker } from "danube-tasks";
import { localBroker } from "danube-tasks/testing";
import { connect, until } from "./support.js";

async function securedBroker(t) {
  const broker = await localBroker("--auth-mode", "auto-tls");
  t.after(() => broker.close());
  const file = (name) => join(broker.dataDir, "tls", name);
  return Object.assign(broker, { ca: file("ca.pem"), token: readFileSync(file("bootstrap_admin.token"), "utf8") });
}

test("with `ca`, tasks and events work through a restart", async (t) => {
  const broker = await securedBroker(t);
  const client = connect(t, { url: new URL(broker.url).host }, { ca: broker.ca, token: broker.token });
  await client.working(worker("secure", ({ data }) => data));
  const large = "é".repeat(200_000);
  assert.equal(await client.result(await client.submit("secure", large)), large);
  await client.publish("followed", "first");
  const events = client.events("followed", { from: 0 });
  assert.equal((await events.next()).value.data, "first");
  await broker.kill();
  await broker.start();
  await client.publish("followed", "second");
  assert.equal((await events.next()).value.data, "second");
  assert.equal((await Promise.all([events.next(), client.close()]))[0].done, true);
});

test("another authority's certificate or a bad `ca` is reported", async (t) => {
  const [broker, other] = await Promise.all([securedBroker(t), securedBroker(t)]);
  const client = connect(t, broker, { ca: other.ca, token: broker.token });
  const next = client.events("untrusted").next();
  await until(() => client.logged.some((line) => line.includes("certificate")));
  await Promise.all([client.close(), next]);
  for (const ca of ["missing.pem", "package.json"])
    await assert.rejects(connect(t, broker, { ca }).submit("jobs"), { name: "Refused", message: /PEM certificate/ });
  assert.throws(() => new Client(broker.url, { ca: broker.ca, fetch }), TypeError);
});

test("listed addresses alternate with the given one, and unsafe ones are left out", async (t) => {
  const headers = { "x-danube-brokers": "https://b.test,http://plain.test,https://127.0.0.1:1,?,https://c.test" };
  for (const [discover, expected] of [
    [true, "aabacab"],
    [false, "aaaaaaa"],
  ]) {
    let tried = "";
    const mock = async (url) => {
      tried += new URL(url).host[0];
      if (tried.length > 1 && tried.length < expected.length) throw new Error("down");
      return Response.json({ subscriptions: ["workers"] }, { headers });
    };
    const client = connect(t, { url: "https://a.test" }, { fetch: mock, discover });
    await client.resume("jobs@0");
    await client.resume("jobs@0");
    assert.equal(tried, expected);
  }
});
