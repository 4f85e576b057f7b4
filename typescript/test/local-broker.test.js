// The deadlines of the broker that `danube-tasks/testing` starts.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { resolve } from "node:path";
import { test } from "node:test";
import { LocalBroker } from "danube-tasks/testing";

const HOUR_MS = 3_600_000;

test("a broker that hangs in its start is killed, and a long command is not", async (t) => {
  writeFileSync("hangs", "#!/bin/sh\n[ $1 = ctl ] || exec sleep 600\necho done\n", { mode: 0o755 });
  process.env.DANUBE_BIN = resolve("hangs");
  const broker = new LocalBroker(resolve("unused"), []);
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const refusal = assert.rejects(broker.start(), /has not started within/);
  const printed = broker.ctl("topics", "list");
  // A deadline is two timers in a row.
  t.mock.timers.tick(HOUR_MS);
  t.mock.timers.tick(HOUR_MS);
  await refusal;
  assert.equal(await printed, "done\n");
});
