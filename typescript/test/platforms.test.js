// The code paths that macOS takes, run on any system.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { test } from "node:test";
import { CLI, connect, launch, sharedBroker } from "./support.js";

const broker = await sharedBroker();

// Hides `/proc`, and makes a signal to an empty process group fail as it does for a group of zombies.
writeFileSync(
  "like-macos.cjs",
  `const fs = require("node:fs");
  for (const name of ["readFileSync", "readdirSync", "readlinkSync"]) {
    const real = fs[name];
    fs[name] = (path, ...rest) => real(String(path).startsWith("/proc/") ? "no-proc" + path : path, ...rest);
  }
  require("node:module").syncBuiltinESMExports();
  const { kill } = process;
  process.kill = (pid, signal) => {
    try {
      return kill(pid, signal);
    } catch (error) {
      throw pid < 0 ? Object.assign(error, { code: "EPERM" }) : error;
    }
  };`,
);
writeFileSync(
  "portable.mjs",
  `import { throws } from "node:assert";
  import { readFileSync } from "node:fs";
  import { worker } from "danube-tasks";
  throws(() => readFileSync("/proc/self/status"));
  export default worker("portable", { retries: 3 }, (ctx) => {
    if (ctx.attempt === 1) process.kill(process.pid, "SIGKILL");
    return 2 * ctx.data;
  });`,
);

test("without /proc, a supervisor replaces a crashed child and shuts down", { timeout: 120_000 }, async (t) => {
  const client = connect(t, broker);
  const flags = ["--url", broker.url, "--processes", "1", "--max-memory-per-child", "1GiB"];
  const env = { NODE_OPTIONS: `${process.env.NODE_OPTIONS ?? ""} --require ./like-macos.cjs` };
  const command = launch(t, [CLI, "worker", "portable.mjs", ...flags], { env });
  await command.prints("worker portable started");
  assert.equal(await client.result(await client.submit("portable", 21)), 42);
  command.child.kill("SIGTERM");
  const { code, output } = await command.ended;
  assert.equal(code, 0, output);
});
