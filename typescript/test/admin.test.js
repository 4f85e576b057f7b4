// Retries whose response is lost.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Client } from "danube-tasks";

const ADDRESS = "127.0.0.1:1";
const LISTING = {
  tasks: [{ id: "/default/jobs@0", state: "blocked", history: [] }],
  topics: [],
  gaps: [],
  is_truncated: false,
};

test("a retry is sent only once", async () => {
  let sent = 0;
  const client = new Client(ADDRESS, {
    fetch: async (url) => {
      if (!url.endsWith(":retry")) return Response.json(LISTING);
      sent++;
      throw new Error("the connection was lost");
    },
  });
  await assert.rejects(client.retry("jobs@0", { again: true }), /not confirmed/);
  assert.equal(sent, 1);
});
