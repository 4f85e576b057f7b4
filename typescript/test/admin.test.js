// Listings from a broker without paging, and retries whose response is lost.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Client } from "danube-tasks";

const ADDRESS = "127.0.0.1:1";
const LISTING = { tasks: [{ id: "/default/jobs@0", state: "blocked", history: [] }], topics: [], gaps: [] };

test("a broker without paging ignores nothing in silence", async () => {
  const warnings = [];
  const client = new Client(ADDRESS, {
    logger: { ...console, warn: (message) => warnings.push(message) },
    fetch: async (url) => {
      if (!/cursor|signal|needs_input/.test(url)) return Response.json(LISTING);
      return Response.json({ error: { kind: "invalid", message: "unknown query parameter" } }, { status: 400 });
    },
  });
  await assert.rejects(client.taskPage("jobs"), /upgrade/);
  await assert.rejects(client.tasks("jobs", { signal: "go" }), /upgrade/);
  await assert.rejects(client.tasks("jobs", { needsInput: true }), /upgrade/);
  await assert.rejects(client.retry("jobs@0"), /upgrade/);
  assert.equal((await client.tasks("jobs", { limit: 1 })).length, 1);
  assert.match(warnings.join(), /was cut after 1/);
});

test("a retry is sent only once", async () => {
  let sent = 0;
  const client = new Client(ADDRESS, {
    fetch: async (url) => {
      if (!url.endsWith(":retry")) return Response.json({ ...LISTING, is_truncated: false });
      sent++;
      throw new Error("the connection was lost");
    },
  });
  await assert.rejects(client.retry("jobs@0", { again: true }), /not confirmed/);
  assert.equal(sent, 1);
});
