// Finds and cancels the tasks of a tree, on whichever topics they are.

import { Refused, TimeoutError } from "../errors.js";
import type { TaskName } from "../queue.js";
import { CANCEL_INCOMPLETE, hasReason } from "../transport/reasons.js";
import type { Transport } from "../transport/transport.js";
import type { TaskList } from "../transport/wire.js";
import { baseName, isSpelledName, type NamedTask, parseTask, parseTaskId, topicPath } from "../values/names.js";
import { holderOf, type Permission } from "./sessions.js";

const SHORT_ID = /^[^/].*@\d{1,15}$/;
const FULL_ID = /^\/[^/]+\/.+@\d{1,15}$/;

interface Cancelled {
  interrupted: number;
  /** A broker of the previous release sets this, where a later one responds with an error. */
  is_incomplete?: boolean;
}

export function listTasks(transport: Transport, query: Record<string, string>): Promise<TaskList> {
  const given = Object.entries(query).filter(([, value]) => value);
  return transport.call(`/v1/tasks?${new URLSearchParams(given).toString()}`);
}

/** Returns the name that `root` is or spells, if any. */
function asName(root: string | TaskName): NamedTask | undefined {
  return isSpelledName(String(root)) ? (parseTask(root) as NamedTask) : undefined;
}

/** Resolves a name, or expands a short task id. An existing tree that is called `jobs@7` wins over that task. */
export async function fullRoot(
  transport: Transport,
  given: string | TaskName,
  permission: Permission,
  topics: string[] = [],
): Promise<string> {
  const name = asName(given);
  if (name) return (await holderOf(transport, name, permission)).first_task;
  const root = String(given);
  if (!SHORT_ID.test(root)) return root;
  const { id, partition } = parseTaskId(root);
  try {
    for (const text of [root, id]) if ((await find(transport, text)).topics.length) return text;
  } catch (error) {
    if (!(error instanceof Refused)) throw error;
  }
  return topics.includes(baseName(partition)) ? id : root;
}

/** One call of `Client.cancel`. */
export class Cancellation {
  /** The topics on which the tree is cancelled. */
  readonly #topics = new Set<string>();
  /** The errors that describe the tasks that may go on. */
  readonly #left: string[] = [];
  #interrupted = 0;

  constructor(
    private readonly transport: Transport,
    private readonly reason: string,
  ) {}

  /** Returns the number of interrupted tasks. If some tasks may go on, it cancels the others first, and then throws. */
  async run(root: string | TaskName, topics: string[]): Promise<number> {
    if (!root) throw new Refused("name the task or the tree to cancel");
    const name = asName(root);
    if (topics.length) await this.#cancelOn(topics, await fullRoot(this.transport, root, "Consume", topics));
    else if (name) await this.#send(name.topic, { task_name: name.text });
    else await this.#cancelEverywhere(await fullRoot(this.transport, root, "Consume"));
    if (this.#left.length) throw new Refused(this.#left.join("; "), "precondition", CANCEL_INCOMPLETE);
    return this.#interrupted;
  }

  async #cancelEverywhere(root: string): Promise<void> {
    let found = await find(this.transport, root);
    // Until it is interrupted, a task may submit another to a topic that had none.
    while (await this.#cancelOn(found.topics.map(baseName), root)) found = await find(this.transport, root);
    // A client may cancel a task that it may not list. The broker finds a task's descendants, and reports those that
    // go on.
    const isTask = FULL_ID.test(root) || (SHORT_ID.test(root) && !this.#topics.size);
    if (isTask) await this.#cancelTask(parseTaskId(root).id);
    if (found.gaps.length && !(isTask && this.#topics.has(queueOf(root)))) await this.#cancelByPages(root);
    if (!this.#topics.size && !this.#left.length)
      throw new Refused(`no task of "${root}" was found where this client may read; name its topics`, "not_found");
  }

  async #cancelTask(task: string): Promise<void> {
    try {
      await this.#cancelOn([queueOf(task)], task);
    } catch (error) {
      if (!(error instanceof Refused)) throw error;
      if (error.kind === "not_found") return;
      if (!this.#topics.size) throw error;
      this.#left.push(`task ${task} itself may go on: ${error.message}`);
    }
  }

  /** Reads the queues to their ends, whereas `find` reads only the newest tasks of those that respond. */
  async #cancelByPages(root: string): Promise<void> {
    let hasFound = false;
    for (let cursor: string | undefined = "start"; cursor;) {
      let page: TaskList;
      try {
        page = await listTasks(this.transport, { root, cursor, limit: "1000" });
      } catch (error) {
        if (!(error instanceof TimeoutError)) throw error;
        this.#left.push(`tasks of "${root}" may go on, on queues that cannot be searched: ${error.message}`);
        return;
      }
      if (await this.#cancelOn(page.topics.map(baseName), root)) hasFound = true;
      cursor = page.next_cursor;
    }
    if (hasFound) await this.#cancelByPages(root);
  }

  /** Cancels the tree on those of the topics where it is not cancelled yet. Returns whether there were any. */
  async #cancelOn(topics: string[], root: string): Promise<boolean> {
    const before = this.#topics.size;
    for (const topic of topics) if (!this.#topics.has(topic)) await this.#send(topic, { root });
    return this.#topics.size > before;
  }

  async #send(topic: string, what: { root: string } | { task_name: string }): Promise<void> {
    const path = topicPath(topic, "cancel");
    try {
      const answer = await this.transport.call<Cancelled>(path, { ...what, reason: this.reason });
      this.#interrupted += answer.interrupted;
      if (answer.is_incomplete) this.#left.push("descendants may go on: not all could be found or cancelled");
    } catch (error) {
      if (!hasReason(error, CANCEL_INCOMPLETE)) throw error;
      this.#left.push((error as Refused).message);
    }
    this.#topics.add(topic);
  }
}

async function find(transport: Transport, root: string): Promise<Pick<TaskList, "topics" | "gaps">> {
  try {
    return await listTasks(transport, { root, limit: "1" });
  } catch (error) {
    const isDenied = error instanceof Refused && error.kind === "denied";
    if (isDenied && (FULL_ID.test(root) || SHORT_ID.test(root))) return { topics: [], gaps: [] };
    throw error;
  }
}

function queueOf(task: string): string {
  return baseName(parseTaskId(task).partition);
}
