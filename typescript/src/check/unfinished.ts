// Reads the unfinished tasks of a worker from the broker. At most one page and one long log are in memory.

import { DanubeError, Refused } from "../errors.js";
import { Decoder } from "../messaging/decoder.js";
import { readPage } from "../messaging/task-steps.js";
import type { Transport } from "../transport/transport.js";
import type { LogEntry, Stored } from "../transport/wire.js";
import { queryOf, topicPath } from "../values/names.js";
import type { Worker } from "../worker.js";

/** How long the decoding of a page's payloads, which needs the broker, is retried during an outage. */
const DECODE_MS = 30_000;

export interface ExportedTask extends Stored {
  attempt: number;
  state: string;
  /** The first entries of the task's step log. The whole log has `len` entries. */
  entries: LogEntry[];
  len: number;
}

export interface ExportPage {
  tasks: ExportedTask[];
  next: string;
  now: number;
}

/** An unfinished task with its whole step log. `now` is the broker's time when the task was read. */
export type Unfinished = ExportedTask & { now: number };

/** The worker's queue or subscription does not exist yet, so it has no task to replay. */
export class NewQueue extends Error {}

/**
 * Yields up to `size` tasks at a time. A task whose step log is too long for the broker's page gets its own batch.
 * Throws `NewQueue` before the first deploy of the worker.
 */
export async function* batches(transport: Transport, worker: Worker, size: number): AsyncGenerator<Unfinished[]> {
  const decoder = new Decoder(transport, worker.readerVersion);
  for await (const { tasks, now } of workerPages(transport, worker)) {
    await decoder.decode(tasks, AbortSignal.timeout(DECODE_MS));
    const batch: Unfinished[] = [];
    for (const task of tasks) {
      if (task.entries.length >= task.len) {
        batch.push({ ...task, now });
      } else {
        const whole = await withWholeLog(transport, worker, task);
        if (whole) yield [whole];
      }
      if (batch.length === size) yield batch.splice(0);
    }
    if (batch.length) yield batch;
  }
}

async function* workerPages(transport: Transport, { topic, subscription }: Worker): AsyncGenerator<ExportPage> {
  let hasBegun = false;
  try {
    for await (const page of pages(transport, topic, subscription)) {
      hasBegun = true;
      yield page;
    }
  } catch (error) {
    throw isNotFound(error) && !hasBegun && (await isUnused(transport, topic)) ? new NewQueue() : error;
  }
}

/**
 * Returns whether a queue is missing, or has no unfinished task with a step log in any subscription. If it has one, the
 * deploy may have renamed the subscription, and would then run that task again from the start.
 */
async function isUnused(transport: Transport, topic: string): Promise<boolean> {
  try {
    for await (const { tasks } of pages(transport, topic, undefined)) if (tasks.length) return false;
    return true;
  } catch (error) {
    if (!(error instanceof Refused)) throw error;
    // The answer is the same for a pattern if the caller may read none of its queues, and for a URL with a wrong path.
    return isNotFound(error) && !topic.includes("*") && (await isBroker(transport));
  }
}

function isNotFound(error: unknown): boolean {
  return error instanceof Refused && error.kind === "not_found";
}

async function* pages(
  transport: Transport,
  topic: string,
  subscription: string | undefined,
): AsyncGenerator<ExportPage> {
  let after = "";
  do {
    const path = topicPath(topic, "unfinished") + queryOf({ subscription, after });
    const page = await transport.call<ExportPage>(path);
    yield page;
    after = page.next;
  } while (after);
}

/** Returns whether the client's URL leads to the broker's API. */
async function isBroker(transport: Transport): Promise<boolean> {
  const document = await transport.call<{ paths?: object }>("/v1/openapi.json").catch(() => undefined);
  return !!document?.paths;
}

/** Reads the rest of a task's step log. Returns undefined if the task has finished meanwhile, and its log is gone. */
async function withWholeLog(transport: Transport, worker: Worker, task: ExportedTask): Promise<Unfinished | undefined> {
  const entries = [...task.entries];
  for (;;) {
    const page = await readPage(transport, task.id, worker.subscription, entries.length);
    if (page.is_expired) return undefined;
    if (!page.entries.length)
      throw new DanubeError(`the step log of task ${task.id} has changed while it was read; check again`);
    entries.push(...page.entries);
    if (entries.length >= page.len) return { ...task, entries, now: page.now };
  }
}
