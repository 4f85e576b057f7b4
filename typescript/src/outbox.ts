// Submits tasks in the application's PostgreSQL transaction, as rows that a relay publishes after the commit.

import { DanubeError, Refused, ResultExpired } from "./errors.js";
import { sending } from "./messaging/sending.js";
import { checkTask, checkTopic, storedLength } from "./outbox-checks.js";
import { type DataAnd, type Named, resolve, type Target } from "./queue.js";
import { bytesOf, encodeLabelled, toBase64 } from "./values/codec.js";
import { topicName } from "./values/names.js";
import { namingOf, SUBMIT_OPTION_NAMES } from "./values/naming.js";
import {
  attributesOf,
  DELAY,
  EXPIRES_IN,
  checkNames,
  checkText,
  type Optional,
  PREFIX,
  type SubmitOptions as Options,
} from "./values/options.js";
import { schemaChoiceOf } from "./values/schema-options.js";

/** One connection, such as a `Client` of `pg`. `query` resolves to `{ rows }`, or to the rows. */
export interface Database {
  query(text: string, values: (string | null)[]): PromiseLike<unknown>;
}

export type SubmitOptions = Options &
  Optional<{
    /** Whether `taskId` can later find the task by the ticket (a UUID) that `submit` returns. */
    track: boolean;
  }>;

// All values are text, which every driver passes on unchanged.
const INSERT =
  "INSERT INTO danube_outbox (ticket, topic, attributes, payload, schema_subject, track) " +
  "VALUES ($1::text::uuid, $2::text, $3::text::jsonb, decode($4::text, 'base64'), $5::text, $6::text::boolean)";
const LOOKUP = "SELECT task, error FROM danube_outbox WHERE ticket = $1::text::uuid AND track";
/**
 * The attribute that carries a task's name. Its value is an object, not text, so an older relay that does not know task
 * names refuses the row and keeps it.
 */
const NAMED_TASK = `${PREFIX}named-task`;
/** The attribute that chooses a version of the schema. Its value is an object for the same reason. */
const SCHEMA_VERSION = `${PREFIX}schema-version`;

/**
 * Inserts a task in the connection's transaction, and returns its ticket. A relay publishes it after the commit.
 * It takes what `Client.submit` takes, and never commits. A bad task throws before the insert.
 */
export function submit(db: Database, topic: string, data?: unknown, options?: SubmitOptions): Promise<string>;
export function submit<T, R>(
  db: Database,
  topic: string | Target<T, R>,
  ...rest: DataAnd<T, SubmitOptions>
): Promise<string>;
export async function submit(db: Database, target: Named, data?: unknown, given: SubmitOptions = {}): Promise<string> {
  checkDatabase(db);
  // Each query of a pool may use another connection, and commits by itself.
  if ("totalCount" in db)
    throw new TypeError("a pool is not part of your transaction; pass what `pool.connect()` has given you");
  checkNames(given, [...SUBMIT_OPTION_NAMES, "track"]);
  const { track, ...options } = given;
  const topic = topicName(resolve(target, data, options));
  return sending("submit", topic, data, options, (final) => insert(db, topic, data, final, Boolean(track)), false);
}

async function insert(db: Database, topic: string, data: unknown, given: Options, track: boolean): Promise<string> {
  checkTopic(topic);
  const { taskName, restart, options } = namingOf(given);
  const attributes = attributesOf(options);
  const payload = bytesOf(encodeLabelled(data, attributes));
  checkTask(topic, payload.length, attributes);
  // A row's delay and lifetime count from now, and not from when the relay publishes it.
  if (options.delay != null || options.at != null) Reflect.deleteProperty(attributes, DELAY);
  if (options.expires != null) Reflect.deleteProperty(attributes, EXPIRES_IN);
  const subject = options.schema ?? "";
  checkText("`schema`", subject);
  storedLength("`schema`", subject);
  const ticket = crypto.randomUUID();
  const { pinned, minimum } = schemaChoiceOf(options);
  const members = {
    ...attributes,
    ...(taskName !== undefined && { [NAMED_TASK]: { name: taskName, restart } }),
    ...((pinned ?? minimum) !== undefined && { [SCHEMA_VERSION]: { pinned, minimum } }),
  };
  await run(db, INSERT, [ticket, topic, JSON.stringify(members), toBase64(payload), subject || null, String(track)]);
  return ticket;
}

/**
 * Returns the id of a task that was submitted with `track`, or `null` while its row waits for the relay. Throws
 * `Refused` with the reason while its row is refused, and `ResultExpired` for a ticket without a row.
 */
export async function taskId(db: Database, ticket: string): Promise<string | null> {
  checkDatabase(db);
  // Check the ticket here, because a malformed UUID would make PostgreSQL abort the caller's transaction.
  if (typeof ticket !== "string" || !/^[0-9a-f]{8}(-?[0-9a-f]{4}){3}-?[0-9a-f]{12}$/i.test(ticket))
    throw new Refused(`${JSON.stringify(ticket)} is not a ticket; pass the UUID that \`outbox.submit\` has returned`);
  const result = await run(db, LOOKUP, [ticket]);
  const rows = Array.isArray(result) ? result : (result as { rows?: unknown } | undefined)?.rows;
  if (!Array.isArray(rows)) throw new TypeError("`db.query` must resolve to `{ rows }`, or to an array of rows");
  if (!rows.length)
    throw new ResultExpired(
      `the outbox has no tracked row for ticket ${ticket}: it has expired, is not committed, or lacks \`track\``,
    );
  const { task = null, error = null } = (rows[0] ?? {}) as { task?: string | null; error?: string | null };
  if (error !== null)
    throw new Refused(
      `the task with ticket ${ticket} was refused, and the relay will try it again: ${error}`,
      "invalid",
      // The relay appends the reason code to the error text, because the table has no column for it.
      / \[reason: ([a-z0-9_]+)\]$/.exec(error)?.[1],
    );
  return task;
}

function checkDatabase(db: unknown): void {
  if (typeof (db as Partial<Database> | undefined)?.query !== "function")
    throw new TypeError("the first argument is a database connection with a method `query(text, values)`");
}

/**
 * Runs a query. Driver errors other than a missing outbox table are rethrown unchanged, because applications use them
 * to decide whether to retry a transaction.
 */
async function run(db: Database, text: string, values: (string | null)[]): Promise<unknown> {
  try {
    return await db.query(text, values);
  } catch (error) {
    const { code, message } = Object(error) as { code?: unknown; message?: unknown };
    if (code !== "42P01" || !String(message).includes("danube_outbox")) throw error;
    throw new DanubeError(
      "the table danube_outbox does not exist in this database or its search path; " +
        "create it with the output of the Python package's `danube-tasks outbox schema`",
      { cause: error },
    );
  }
}
