// A scenario in interop/workers runs a worker as PID 1 where the machine allows that.

import assert from "node:assert/strict";
import { test } from "node:test";
import { launch } from "./support.js";

test("a thread ends a first process, which ignores SIGKILL, while its main thread is blocked", async (t) => {
  const inThread = `
    Object.defineProperties(process, { pid: { value: 1 }, kill: { value() {} } });
    import("./node_modules/danube-tasks/dist/processes/exit.js").then(({ killProcess }) => killProcess());`;
  const program = `
    new (require("node:worker_threads").Worker)(${JSON.stringify(inThread)}, { eval: true });
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 60_000);`;
  const { child, ended } = launch(t, ["-e", program]);
  const { output } = await ended;
  assert.equal(child.signalCode, "SIGTRAP", output);
});
