// Reads a task's step log from a file, for a test context.
//
// The file has the JSON of `danube ctl tasks export`, or of the HTTP route `:unfinished` or `:steps`.
// A log of several pages is an array of their responses.

import { readFileSync } from "node:fs";
import { asError } from "../errors.js";
import type { LogEntry, LogPage } from "../transport/wire.js";
import { parseTaskId } from "../values/names.js";
import type { ExportedTask, ExportPage } from "./unfinished.js";

const TASKS_NAMED = 3;
const KINDS = ["step", "spawn", "signal", "spawned", "outcome"];

export interface SavedLog {
  entries: LogEntry[];
  now: number;
  /** The task that the log belongs to. Undefined for a file from the route `:steps`, which returns only the log. */
  task: ExportedTask | undefined;
}

/**
 * Reads a saved step log. `id` selects one of several tasks in the file. Throws if the log is incomplete, because
 * recorded steps would then run again.
 */
export function readLog(file: string | URL, id: string | undefined): SavedLog {
  const content = readFileSync(file);
  try {
    const document: unknown = JSON.parse(new TextDecoder(encodingOf(content), { fatal: true }).decode(content));
    return logOf([document].flat(), id);
  } catch (cause) {
    throw new RangeError(`cannot load a step log from ${String(file)}: ${asError(cause).message}`, { cause });
  }
}

/** Windows PowerShell redirects output as UTF-16, with a byte order mark. */
function encodingOf([first]: Uint8Array): string {
  if (first === 0xff) return "utf-16le";
  return first === 0xfe ? "utf-16be" : "utf-8";
}

function logOf(responses: unknown[], id: string | undefined): SavedLog {
  if (!responses.length || !responses.every(isResponse))
    throw new Error("it is not an export; save one with `danube ctl tasks export ID --output json`");
  for (const response of responses) checkFields(response, { now: "number" });
  const now = Math.max(...responses.map((response) => response.now));
  const pages = responses.filter((response) => "entries" in response);
  const listings = responses.filter((response) => "tasks" in response);
  if (!listings.length) return { entries: entriesOf(pages), now, task: undefined };
  const tasks = listings.flatMap((listing) => listing.tasks);
  const selected = select(tasks, id);
  // `danube ctl tasks export` leaves out the publish time.
  const task = Object.assign({ publish_time: now }, selected);
  checkFields(task, { attributes: "object", idempotency_key: "string" });
  checkBody(task);
  return { entries: entriesOf([task, ...pages]), now, task };
}

function isResponse(value: unknown): value is ExportPage | LogPage {
  const fields = Object(value) as object;
  return "tasks" in fields || Object.hasOwn(fields, "entries");
}

function select(tasks: ExportedTask[], id: string | undefined): ExportedTask {
  if (!tasks.length) throw new Error("it has no task");
  for (const task of tasks) checkFields(task, { id: "string" });
  const found = tasks.find((task) => (id === undefined ? tasks.length === 1 : task.id === parseTaskId(id).id));
  if (found) return found;
  const ids = tasks.slice(0, TASKS_NAMED).map((task) => task.id);
  throw new Error(`set \`id\` to one of its tasks, such as ${ids.join(", ")}`);
}

function entriesOf(pages: { entries: LogEntry[]; len: number; is_expired?: boolean }[]): LogEntry[] {
  if (pages.some((page) => page.is_expired)) throw new Error("the log had expired when it was saved");
  for (const page of pages) checkFields(page, { entries: "object", len: "number" });
  const entries = pages.flatMap((page) => page.entries);
  entries.forEach((entry, index) => checkEntry(entry, index + 1));
  const length = Math.max(...pages.map((page) => page.len));
  if (entries.length >= length) return entries;
  const advice = `save it in an array with the response of \`:steps?after=${entries.length}\``;
  throw new Error(`it has ${entries.length} of ${length} entries; ${advice}`);
}

function checkEntry(entry: LogEntry & { cut_from?: number }, position: number): void {
  checkFields(entry, { position: "number", kind: "string", at: "number", name: "string", is_failure: "boolean" });
  if (!KINDS.includes(entry.kind)) throw new Error(`entry ${position} has the unknown kind \`${entry.kind}\``);
  if (entry.kind === "step" || entry.kind === "spawn") checkFields(entry, { index: "number", tag: "string" });
  if (entry.position !== position) throw new Error(`entry ${position} has the position ${entry.position}`);
  if (entry.cut_from) throw new Error(`the value of entry ${position} is cut; save the log with whole values`);
  if (entry.value === undefined) return;
  checkFields(entry.value, { content_type: "string" });
  checkBody(entry.value);
}

function checkBody(body: object): void {
  checkFields(body, "base64" in body ? { base64: "string" } : { text: "string" });
}

function checkFields(value: unknown, types: Record<string, string>): void {
  for (const [name, type] of Object.entries(types)) {
    const field = (Object(value) as Record<string, unknown>)[name];
    if (field === null || typeof field !== type || (type === "number" && !Number.isInteger(field)))
      throw new Error(`a field \`${name}\` is missing, or has the wrong type`);
  }
}
