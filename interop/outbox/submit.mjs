// Checks `danube-tasks/outbox` on `pg` while a relay runs. `test_submit.py` gives the cases, and gets the tickets.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { join } from "node:path";
import { json } from "node:stream/consumers";
import { setTimeout } from "node:timers/promises";

const require = createRequire(join(process.env.TYPESCRIPT_PACKAGE, "package.json"));
const { aroundSubmit, Client, InvalidPayload, Queue } = require("danube-tasks");
const outbox = require("danube-tasks/outbox");
const pg = require("pg");

const given = await json(process.stdin);
const pool = new pg.Pool({ connectionString: given.database });
const client = new Client(given.broker, { timeout: 90 });
const db = await pool.connect();

await assert.rejects(outbox.submit(pool, "jobs"), /pool\.connect\(\)/);
await assert.rejects(outbox.submit("jobs"), /first argument/);

await db.query("BEGIN");
await outbox.submit(db, "ts-relayed", "rolled back");
await db.query("ROLLBACK");

await db.query("BEGIN");
for (const [topic, options, reason] of given.refused)
  await assert.rejects(outbox.submit(db, topic, null, options), new RegExp(reason));
await assert.rejects(outbox.submit(db, "jobs", new Uint8Array(given.large + 400)), /send a reference/);
await assert.rejects(outbox.submit(db, "jobs", NaN), TypeError);
await assert.rejects(outbox.submit(db, "jobs", 1, { trak: true }), /not an option.*track/);
await assert.rejects(outbox.submit(db, new Queue("jobs", { dataType: (data) => data.to.trim() }), 1), InvalidPayload);
await assert.rejects(outbox.taskId(db, "jobs@1"), /not a ticket/);
await assert.rejects(outbox.taskId(db, crypto.randomUUID()), { name: "ResultExpired" });
await assert.rejects(outbox.submit(db, "jobs", 1, { taskName: "a\0" }), /control characters/);
const named = [];
for (const data of [1, 2]) named.push(await outbox.submit(db, "ts-named", data, { taskName: "ann", track: true }));

const results = [];
aroundSubmit(async (submission, next) => {
  submission.attributes.method = submission.method;
  results.push(await next());
});
const tasks = [
  ...given.accepted,
  [new Uint8Array([0, 255]), {}],
  [{ at: new Date(0), big: 2n ** 70n, bytes: new Uint8Array([1]), lone: "\ud800" }, {}],
];
const tickets = [];
for (const [data, options] of tasks)
  tickets.push(await outbox.submit(db, new Queue("ts-relayed"), data, { ...options, track: true }));
assert.deepEqual(results, tickets);
assert.equal(await outbox.taskId(db, tickets[0]), null);
const refused = await outbox.submit(db, "ts-refused", 1, { schema: "missing", track: true });
await db.query("COMMIT");
for (const [data, options] of tasks) await client.submit("ts-direct", data, options);

async function relayed(connection, ticket) {
  for (;;) {
    const task = await outbox.taskId(connection, ticket);
    if (task) return task;
    await setTimeout(20);
  }
}
const returningRows = { query: async (text, values) => (await db.query(text, values)).rows };
assert.equal(await relayed(pool, tickets[0]), "/default/ts-relayed@0");
assert.equal(await relayed(returningRows, tickets[1]), "/default/ts-relayed@1");
for (const ticket of named) assert.equal(await relayed(db, ticket), (await client.get("ts-named@name:ann")).id);
await assert.rejects(relayed(db, refused), { name: "Refused", message: /missing/ });

const empty = new pg.Client({ connectionString: given.empty });
await empty.connect();
await assert.rejects(outbox.submit(empty, "jobs"), { name: "DanubeError", message: /outbox schema/ });

db.release();
await Promise.all([empty.end(), pool.end(), client.close()]);
console.log(JSON.stringify(tickets));
