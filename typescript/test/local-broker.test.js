// The deadlines of the broker that `danube-tasks/testing` starts.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { resolve } from "node:path";
import { test } from "node:test";
import { LocalBroker } from "danube-tasks/testing";

const HOUR_MS = 3_600_000;

test("a program that hangs is killed", async (t) => {
  writeFileSync("hangs", "#!/bin/sh\nexec sleep 600\n", { mode: 0o755 });
  process.env.DANUBE_BIN = resolve("hangs");
  const broker = new LocalBroker(resolve("unused"), []);
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const refusals = [
    assert.rejects(broker.start(), /has not started within/),
    assert.rejects(broker.ctl("topics", "list"), /has not ended within/),
  ];
  // A deadline is two timers in a row.
  t.mock.timers.tick(HOUR_MS);
  t.mock.timers.tick(HOUR_MS);
  await Promise.all(refusals);
});
