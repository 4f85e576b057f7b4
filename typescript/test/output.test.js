// Readers of a task's output: the client with and without `ca`, and the page in the docs.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { request } from "node:http";
import { join } from "node:path";
import { pipeline } from "node:stream";
import { after, test } from "node:test";
import { worker } from "danube-tasks";
import { localBroker, TestContext } from "danube-tasks/testing";
import { serve } from "./proxy.js";
import { connect, launch, puppet, until } from "./support.js";

const [broker, secured] = await Promise.all([localBroker(), localBroker("--auth-mode", "auto-tls")]);
after(() => Promise.all([broker.close(), secured.close()]));
const certificates = join(secured.dataDir, "tls");
const TRANSPORTS = [
  { name: "plain HTTP", tlsDir: undefined, ca: undefined },
  { name: "`ca`", tlsDir: certificates, ca: join(certificates, "ca.pem") },
];

/** Answers with each of `statuses` once, and then forwards. Like nginx, it answers 502 while the broker is down. */
async function gateway(t, tlsDir) {
  const proxy = { statuses: [], badGateways: 0 };
  proxy.url = await serve(t, tlsDir, ({ url, headers }, outgoing) => {
    if (proxy.statuses.length) return outgoing.writeHead(proxy.statuses.shift()).end();
    const forwarded = request(broker.url + url, { headers, agent: false }, (response) =>
      pipeline(response, outgoing.writeHead(response.statusCode, response.headers), () => undefined),
    );
    forwarded.end().on("error", () => {
      if (outgoing.headersSent) return;
      proxy.badGateways++;
      outgoing.writeHead(502).end();
    });
  });
  return proxy;
}

async function collect(events) {
  const all = [];
  for await (const event of events) all.push(event);
  return all;
}

for (const [index, { name, tlsDir, ca }] of TRANSPORTS.entries()) {
  test(`with ${name}, a reader outlasts error statuses from each position`, async (t) => {
    const client = connect(t, broker);
    const speaker = worker(`positions${index}`, (ctx) => ctx.emit("text"));
    await client.working(speaker);
    const task = await client.submit(speaker);
    const events = await collect(client.output(task));
    const proxy = await gateway(t, tlsDir);
    const reader = connect(t, proxy, { ca, discover: false });
    for (const [position, after] of [undefined, ...events.map(({ id }) => id)].entries()) {
      proxy.statuses.push(503, 502, 204);
      const signal = AbortSignal.timeout(60_000);
      assert.deepEqual(await collect(reader.output(task, { after, signal })), events.slice(position));
      assert.equal(signal.aborted, false);
    }
  });

  test(`with ${name}, a response without headers is not taken for the broker's`, async (t) => {
    const answers = ["{}", '{"schedules": []}'];
    const agents = [];
    const url = await serve(t, tlsDir, ({ socket, headers }) => {
      agents.push(headers["user-agent"]);
      socket.end(`HTTP/1.0 200 OK\r\n\r\n${answers.shift()}`);
    });
    assert.deepEqual(await connect(t, { url }, { ca }).schedules("jobs"), []);
    assert.deepEqual(agents, ["node", "node"]);
  });
}

test("the page in the docs resumes after error statuses, before its first output and during a restart", async (t) => {
  const client = connect(t, broker);
  const task = await client.submit("page");
  const ctx = await (await puppet(client, "page")).next();
  const proxy = await gateway(t);
  proxy.statuses.push(503);
  const url = await client.outputUrl(task, { baseUrl: proxy.url });
  const statuses = [500];
  const site = await serve(t, undefined, (_, outgoing) => outgoing.writeHead(statuses.shift() ?? 200).end(url));
  const guide = readFileSync(join(process.env.PACKAGE_SOURCE, "../docs/tasks/output.md"), "utf8");
  writeFileSync(
    "page.js",
    `const fetch = (path, init) => globalThis.fetch("${site}" + path, init);
    const setTimeout = (callback) => globalThis.setTimeout(callback, 50);
    ${/^```js\n(.*?)^```/ms.exec(guide)[1]}
    setInterval(() => console.log(parts.main), 50).unref();
    process.on("exit", () => console.log("final:", parts.main));`,
  );
  const page = launch(t, ["--experimental-eventsource", "page.js"]);
  await ctx.emit("before");
  await page.prints("before");
  await broker.kill();
  await until(() => proxy.badGateways);
  await broker.start();
  await ctx.emit(" and after");
  ctx.finish();
  await page.prints("final: before and after\n");
});

test("`ctl` prints an emoji that was split between two chunks", async (t) => {
  const client = connect(t, broker);
  const speaker = worker("split", async (ctx) => {
    for (const unit of "a😀😀b".split("")) await ctx.emit(unit);
  });
  await client.working(speaker);
  const task = await client.submit(speaker);
  await client.result(task);
  assert.equal(await broker.ctl("tasks", "output", task), "a😀😀b\n");
});

test("half of a surrogate pair waits within its part and its try, and is never dropped", async () => {
  const ctx = new TestContext();
  let tries = 0;
  await ctx.run(async (ctx) => {
    const flaky = async () => {
      await ctx.emit(tries++ ? "second" : "first\ud83d");
      if (tries === 1) throw new Error("once");
    };
    await ctx.step("retried", flaky, { retries: 1, backoff: 0 });
    await ctx.emit("a\ud83d");
    for (const chunk of ["b\ud83d", 1, "c\ud83d", "\\ud83d", "d\ud83d"]) await ctx.emit(chunk, { part: "lone" });
    await ctx.emit("");
    await ctx.emit("\ude00");
  });
  assert.deepEqual(ctx.output, {
    retried: ["second"],
    main: ["a", "", "😀"],
    lone: ["b", "\ud83d", 1, "c", "\ud83d", "\\ud83d", "d", "\ud83d"],
  });
});
