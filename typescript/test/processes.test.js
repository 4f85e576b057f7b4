// What only Node.js needs of a worker's process. The rules of both packages are in interop/workers.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { test } from "node:test";
import { CLI, connect, launch, puppet, sharedBroker } from "./support.js";

const broker = await sharedBroker();
/** For a worker on a pattern, which would take the tasks of other tests. */
const emptyBroker = await sharedBroker();
const LIMIT = { timeout: 120_000 };
const onLinux = { ...LIMIT, skip: process.platform !== "linux" };

writeFileSync(
  "listening.mjs",
  `import { once } from "node:events";
  import { connect, createServer } from "node:net";
  import { worker } from "danube-tasks";
  let peer;
  const listen = (event) => process.once(event, ({ message }) => console.log(event, "saw", message));
  let doom;
  new Promise((resolve) => (doom = resolve)).then(() => setTimeout(() => { throw new Error("of no task"); }));
  const habits = {
    throws: () => new Promise((resolve) => {
      listen("uncaughtException");
      setTimeout(() => { setImmediate(resolve, "finished"); throw new Error("thrown"); });
    }),
    lingers: () => void setTimeout(() => { throw new Error("in a late timer"); }, 1),
    connects: async () => {
      const server = createServer((socket) => (peer = socket).write("hello")).listen(0, "127.0.0.1");
      await once(server, "listening");
      await once(connect(server.address().port, "127.0.0.1"), "data");
    },
    resets: () => void peer.resetAndDestroy(),
    rejects: async (ctx) => {
      listen("unhandledRejection");
      Promise.reject(new Error("rejected"));
      await ctx.progress("going on");
      return "finished";
    },
    aborts: (ctx) => new Promise(() => {
      ctx.signal.onabort = () => { throw new Error("in the abort listener"); };
      console.log("waiting");
    }),
    dooms: () => doom(),
  };
  export default worker(process.env.QUEUE ?? "listening", { retries: 0 }, (ctx) => habits[ctx.data](ctx));`,
);

test("an application's listeners see stray errors, and an error of no task ends the process", LIMIT, async (t) => {
  const client = connect(t, broker);
  const command = launch(t, [CLI, "worker", "listening.mjs", "--url", broker.url]);
  await command.prints("worker listening started");

  assert.equal(await client.result(await client.submit("listening", "throws")), "finished");
  await command.prints("uncaughtException saw thrown");
  assert.equal(await client.result(await client.submit("listening", "rejects")), "finished");
  await command.prints("unhandledRejection saw rejected");

  await client.submit("listening", "lingers");
  await command.prints('had ended: "Error: in a late timer"');

  const cancelled = await client.submit("listening", "aborts");
  await command.prints("waiting");
  await client.cancel(cancelled);
  await command.prints('had ended: "Error: in the abort listener"');

  await client.submit("listening", "dooms");
  const { code, output } = await command.ended;
  assert.equal(code, 1);
  assert.match(output, /^Error: of no task$/m);
});

test("the control characters of a fatal error do not reach the terminal", LIMIT, async (t) => {
  const cases = [
    ['throw new Error("outer", { cause: new Error(text) });'],
    ["setTimeout(() => { throw text; });"],
    [`if (process.ppid !== ${process.pid}) Promise.reject(new Error(text));`, "--processes", "1"],
  ];
  for (const [statement, ...flags] of cases) {
    writeFileSync(
      "fatal.mjs",
      `import { worker } from "danube-tasks";
      export default worker("fatal", () => undefined);
      const text = "red" + String.fromCharCode(0x1b, 0x9b);
      process.on("exit", (code) => console.error("exits with " + code));
      ${statement}`,
    );
    const command = launch(t, [CLI, "worker", "fatal.mjs", "--url", broker.url, ...flags]);
    await command.prints(String.raw`red\u001b\u009b`);
    await command.prints("exits with 1");
  }
});

test("the unhandled error of a connection that an earlier task has opened ends the process", LIMIT, async (t) => {
  const client = connect(t, broker);
  const command = launch(t, [CLI, "worker", "listening.mjs", "--url", broker.url], { env: { QUEUE: "sharing" } });
  await client.result(await client.submit("sharing", "connects"));
  await client.submit("sharing", "resets");
  const { code, output } = await command.ended;
  assert.equal(code, 1);
  assert.match(output, /ECONNRESET/);
});

test(
  "a child has the options of Node.js and no IPC channel, and its results are those of any worker",
  LIMIT,
  async (t) => {
    const file = `preloaded.${process.features.typescript ? "mts" : "mjs"}`;
    writeFileSync("preload.mjs", 'globalThis.preloaded = "yes";');
    writeFileSync(
      file,
      `import { execSync } from "node:child_process";
    import { worker } from "danube-tasks";
    const values = {
      setting: () => [globalThis.preloaded, typeof process.send, String(execSync("{ true >&3; } 2>/dev/null || echo closed"))],
      bytes: () => Uint8Array.of(0, 255),
      nothing: () => undefined,
      unencodable: () => Symbol(),
      large: () => new Uint8Array(5 << 20),
    };
    export const give = worker("preloaded", (ctx${process.features.typescript ? ": any" : ""}) => values[ctx.data]());`,
    );
    const client = connect(t, broker);
    launch(t, ["--import", "./preload.mjs", CLI, "worker", file, "--processes", "1", "--url", broker.url]);
    const result = async (name) => client.result(await client.submit("preloaded", name));

    assert.deepEqual(await result("setting"), ["yes", "undefined", "closed\n"]);
    assert.deepEqual(await result("bytes"), Uint8Array.of(0, 255));
    assert.equal(await result("nothing"), null);
    await assert.rejects(result("unencodable"), /cannot be encoded: JSON cannot hold a symbol/);
    await assert.rejects(result("large"), { type: "ResultTooLarge" });
  },
);

writeFileSync(
  "stuck.mjs",
  `import { worker } from "danube-tasks";
  export const stuck = worker(process.env.QUEUE, { concurrency: 2 }, async () => {
    // Its next pull is then waiting at the broker.
    await new Promise((resolve) => setTimeout(resolve, 200));
    console.log("blocking");
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 120_000);
  });`,
);

test("a memory limit that a child exceeds at its start takes no task", LIMIT, async (t) => {
  const flags = ["--processes", "1", "--max-memory-per-child", "1MiB", "--url", broker.url];
  const command = launch(t, [CLI, "worker", "stuck.mjs", ...flags], { env: { QUEUE: "small" } });
  await command.prints("cannot start a child process, retrying: before any task, it used");
  command.child.kill("SIGTERM");
  const { code, output } = await command.ended;
  assert.equal(code, 0);
  assert.doesNotMatch(output, / started on /);
});

test("further signals end the grace period of a blocked event loop", onLinux, async (t) => {
  const client = connect(t, emptyBroker);
  const task = await client.submit("blocked");
  const args = [CLI, "worker", "stuck.mjs", "--grace", "1h", "--url", emptyBroker.url];
  const command = launch(t, args, { env: { QUEUE: "/default/*" } });
  await command.prints("blocking");
  // Signals that arrive close together count as one.
  const timer = setInterval(() => command.child.kill("SIGINT"), 300);
  t.after(() => clearInterval(timer));
  assert.match((await command.ended).output, /ending the process, because a handler blocks the event loop/);
  const { next } = await puppet(client, "blocked");
  const { id, attempt } = await next();
  assert.deepEqual([id, attempt], [task, 1]);
});

test("a worker stops when npx does", onLinux, async (t) => {
  const args = ["exec", "--offline", "--no", "--", "danube-tasks", "worker", "stuck.mjs", "--url", broker.url];
  const env = { QUEUE: "npx", npm_config_update_notifier: "false" };
  const npx = launch(t, [process.env.npm_execpath, ...args], { env });
  await npx.prints("worker stuck started");
  npx.child.kill("SIGTERM");
  // The output ends only when the worker has closed it.
  assert.match((await npx.ended).output, /shutting down/);
});

test("a worker outlives a program that npm has run to start it", onLinux, async (t) => {
  writeFileSync(
    "idle.mjs",
    `import { worker } from "danube-tasks";
    console.log(\`pid \${process.pid}.\`);
    export default worker("outliving", () => new Promise((resolve) => setTimeout(resolve, 1000)));`,
  );
  const script = `"$0" ${CLI} worker idle.mjs --url ${broker.url} & wait`;
  const env = { npm_lifecycle_script: "cd danube-tasks-demo && ./start.sh" };
  const starter = launch(t, ["-c", script, process.execPath], { program: "sh", env });
  let output = "";
  for (const stream of [starter.child.stdout, starter.child.stderr]) stream.on("data", (text) => (output += text));
  await starter.prints(" started on ");
  await starter.prints("pid ");
  const pid = Number(/pid (\d+)/.exec(output)[1]);
  t.after(() => process.kill(pid, "SIGKILL"));
  starter.child.kill("SIGKILL");
  const client = connect(t, broker);
  await client.result(await client.submit("outliving"), { timeout: 60 });
  assert.doesNotMatch(output, /shutting down/);
});
