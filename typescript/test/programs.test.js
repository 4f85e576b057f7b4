// Whole programs: the code of the guide and the README, and the `danube-tasks` command.

import assert from "node:assert/strict";
import { mkdirSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { run, worker } from "danube-tasks";
import { localBroker } from "danube-tasks/testing";
import { CLI, connect, launch, localBroker as docsBroker, puppet, sharedBroker } from "./support.js";

const broker = await sharedBroker();
const source = (path) => join(process.env.PACKAGE_SOURCE, path);

writeFileSync(
  "hang.cjs",
  `const { worker } = require("danube-tasks");
  module.exports = { hang: worker("hang", () => new Promise(() => console.log("hanging"))) };`,
);

/** Returns the TypeScript blocks of some pages. A block with `file=` is a module of workers, and any other a program. */
function examplesOf(pages, folder) {
  const text = pages.map((page) => readFileSync(source(page), "utf8")).join("");
  const blocks = text.matchAll(/^```ts(?: file=(\w+)\.ts)?\n(.*?)^```\n(?:\n```text(?: shows)?\n(.*?)^```)?/gms);
  const examples = [...blocks].map(([, module, code, output = ""], index) => ({
    name: join(folder, module ?? `example${index}`),
    module,
    code,
    output,
  }));
  assert.equal(examples.length, text.split("```ts").length - 1);
  return examples;
}

async function runExamples(t, examples) {
  const own = await docsBroker();
  t.after(() => own.close());
  const env = { DANUBE_HTTP_ADDR: own.url };
  for (const { name, module, output } of examples) {
    const file = `${name}.${process.features.typescript ? "ts" : "js"}`;
    writeFileSync(file, readFileSync(file, "utf8").replaceAll("http://127.0.0.1:8080", own.url));
    if (module) await launch(t, [CLI, "worker", file, "--url", own.url], { env }).prints(" started on ");
    else assert.deepEqual(await launch(t, [file], { env }).ended, { code: 0, output });
  }
}

test("the typed calls and the examples in the docs compile strictly, and these print what they show", async (t) => {
  const guides = ["typescript", "bullmq", "production"].map((name) => `../docs/clients/${name}.md`);
  // Each group of pages has its own folder and broker, because they reuse the names of files and queues.
  const groups = [
    ["README.md", ...guides, "../README.md"],
    ["../docs/quick-start.md"],
    ...readdirSync(source("../docs/tasks")).map((name) => [`../docs/tasks/${name}`]),
  ].map((pages, index) => ({ pages, examples: examplesOf(pages, `pages${index}`) }));
  const all = groups.flatMap(({ examples }) => examples);
  for (const { name, code } of all) {
    mkdirSync(dirname(name), { recursive: true });
    writeFileSync(`${name}.ts`, code);
  }
  const flags =
    "--strict --module nodenext --target es2022 --rewriteRelativeImportExtensions --skipDefaultLibCheck".split(" ");
  const tsc = launch(t, [
    source("node_modules/@typescript/native/bin/tsc"),
    ...flags,
    ...all.map(({ name }) => `${name}.ts`),
    "typed-calls.mts",
  ]);
  assert.deepEqual(await tsc.ended, { code: 0, output: "" });
  for (const { pages, examples } of groups)
    if (examples.length > 0) await t.test(pages.join(", "), (t) => runExamples(t, examples));
});

test("a CommonJS project compiles with `module: node16`, and shares its classes with ES modules", async (t) => {
  writeFileSync(
    "common.cts",
    `import { Client } from "danube-tasks";
    import { submit } from "danube-tasks/outbox";
    import { TestContext } from "danube-tasks/testing";
    const client = new Client("${broker.url}");
    // @ts-expect-error The declarations were found.
    client.missing;
    Promise.all([client.submit("common"), import("danube-tasks")]).then(([task, imported]) =>
      console.log(task, client instanceof imported.Client, TestContext.name, submit.name));`,
  );
  const flags = "--strict --module node16 --target es2022 --skipDefaultLibCheck".split(" ");
  const tsc = launch(t, [source("node_modules/@typescript/native/bin/tsc"), ...flags, "common.cts"]);
  assert.deepEqual(await tsc.ended, { code: 0, output: "" });
  assert.deepEqual(await launch(t, ["common.cjs"]).ended, {
    code: 0,
    output: "/default/common@0 true TestContext submit\n",
  });
});

test("a second signal ends the grace period, and the task returns to its queue", async (t) => {
  const client = connect(t, broker);
  await client.submit("hang");
  const command = launch(t, [CLI, "worker", "hang.cjs:hang", "-c", "3", "--grace", "1h", "--endpoint", broker.url]);
  await command.prints("concurrency 3");
  await command.prints("hanging");
  command.child.kill("SIGTERM");
  await command.prints("shutting down");
  command.child.kill("SIGINT");
  assert.equal((await command.ended).code, 0);
  assert.equal((await (await puppet(client, "hang")).next()).attempt, 1);
});

test("a Ctrl-C that arrives twice at once leaves the grace period", async (t) => {
  const client = connect(t, broker);
  const task = await client.submit("twice");
  const handler = async (ctx) => {
    const now = performance.now();
    const clock = t.mock.method(performance, "now", () => now);
    const stop = process.listeners("SIGINT").at(-1);
    stop("SIGINT");
    stop("SIGINT");
    clock.mock.restore();
    await ctx.progress("still running");
    return "finished";
  };
  await run(worker("twice", handler), { client, grace: "1h" });
  assert.equal(await client.result(task, { timeout: 0 }), "finished");
});

test("the command reports a usage error in one line", async (t) => {
  for (const args of [
    [],
    ["missing.js"],
    ["peer.py"],
    ["hang.cjs:other"],
    ["hang.cjs", "-c", "0"],
    ["hang.cjs", "--grace", "soon"],
  ]) {
    const { code, output } = await launch(t, [CLI, "worker", ...args, "--url", broker.url]).ended;
    assert.match(`${code} ${output}`, /^2 error: .*\n$/);
  }
});

test("a secured broker takes a worker with a token, and refuses one without", async (t) => {
  const secured = await localBroker("--auth-mode", "auto-tls");
  t.after(() => secured.close());
  const env = { DANUBE_CA: join(secured.dataDir, "tls/ca.pem"), DANUBE_TOKEN: "" };
  const args = [CLI, "worker", "hang.cjs", "--url", secured.url];
  await launch(t, [...args, "--token-file", join(secured.dataDir, "tls/bootstrap_admin.token")], { env }).prints(
    " started on ",
  );
  await launch(t, args, { env: { DANUBE_CA: "", NODE_OPTIONS: "" } }).prints("--ca");
  const { code, output } = await launch(t, [...args, "--ca", env.DANUBE_CA], {
    env: { ...env, DANUBE_CA: "missing.pem" },
  }).ended;
  assert.equal(code, 1);
  assert.match(output, /^error: .*token/m);
});
