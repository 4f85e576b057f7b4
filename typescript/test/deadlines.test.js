// A broker that never answers holds up no call for ever.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Client, named } from "danube-tasks";
import { serve } from "./proxy.js";
import { connect, TLS_DIR } from "./support.js";

const timeout = "200ms";
/** These outlast any outage by design. Each of their requests has a deadline. */
const ENDLESS = ["events", "output", "serve", "working"];
const WITHOUT_BROKER = ["backend", "close", "constructor", "prepareWorkers"];
const CALLS = [
  ...["jobs@0", named("jobs", "name")].flatMap((task) => [
    ...["cancel", "get", "outputUrl", "resume", "retry", "steps"].map((method) => [method, task]),
    ["result", task, { timeout }],
    ["result", task, { timeout: 0 }],
    ["signal", task, "go"],
  ]),
  ...["pauseQueue", "publish", "resumeQueue", "schedules", "taskPage", "tasks"].map((method) => [method, "jobs"]),
  ...[{}, { taskName: "name" }, { expires: 60 }, { schema: "job" }].map((options) => ["submit", "jobs", 1, options]),
  ["request", "jobs", 1, { timeout }],
  ["schedule", "jobs", "tick", 1, { every: 60 }],
  ["subscribe", "jobs", "readers"],
  ["unschedule", "jobs", "tick"],
];

test("every call ends if its response never begins, or never ends", async (t) => {
  const covered = new Set([...CALLS.map(([method]) => method), ...ENDLESS, ...WITHOUT_BROKER]);
  assert.deepEqual(covered, new Set(Object.getOwnPropertyNames(Client.prototype)));
  const check = async (handle) => {
    const client = connect(t, { url: await serve(t, TLS_DIR, handle) }, { timeout });
    const ends = ([method, ...args]) => assert.rejects(client[method](...args), /(after|within) 0\.2 s/);
    await Promise.all(CALLS.map(ends));
  };
  await Promise.all([check(() => undefined), check((_, outgoing) => outgoing.write("{"))]);
});
