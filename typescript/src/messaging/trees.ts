// Finds and cancels the tasks of a tree, on whichever topics they are.

import { Refused } from "../errors.js";
import { TaskName } from "../queue.js";
import type { Transport } from "../transport/transport.js";
import type { TaskList } from "../transport/wire.js";
import { baseName, isSpelledName, namedTask, parseTaskId, topicPath } from "../values/names.js";
import { holderOf, type Permission } from "./sessions.js";

const SHORT_ID = /^[^/].*@\d{1,15}$/;
const FULL_ID = /^\/[^/]+\/.+@\d{1,15}$/;

export function listTasks(transport: Transport, query: Record<string, string>): Promise<TaskList> {
  const given = Object.entries(query).filter(([, value]) => value);
  return transport.call(`/v1/tasks?${new URLSearchParams(given).toString()}`);
}

/** Expands a short task id. A tree may have any name, so an existing tree that is called `jobs@7` wins. */
export async function fullRoot(
  transport: Transport,
  root: string | TaskName,
  permission: Permission,
  topics: string[] = [],
): Promise<string> {
  if (root instanceof TaskName)
    return (await holderOf(transport, namedTask(root.topic, root.text), permission)).first_task;
  if (isSpelledName(root))
    transport.logger.warn(`${JSON.stringify(root)} stands for a tree here; for a name, pass named(queue, text)`);
  if (!SHORT_ID.test(root)) return root;
  const { id, partition } = parseTaskId(root);
  try {
    for (const name of [root, id]) if ((await topicsOf(transport, name)).length) return name;
  } catch (error) {
    if (!(error instanceof Refused)) throw error;
  }
  return topics.includes(baseName(partition)) ? id : root;
}

export async function cancelTree(
  transport: Transport,
  given: string,
  topics: string[],
  reason: string,
): Promise<number> {
  if (!given) throw new Refused("name the task or the tree to cancel");
  const root = await fullRoot(transport, given, "Consume", topics);
  const cancelled = new Set<string>();
  let interrupted = 0;
  // Until it is interrupted, a task may submit another to a topic that had none.
  for (let before = -1; before < cancelled.size;) {
    before = cancelled.size;
    for (const topic of topics.length ? topics : await topicsOf(transport, root)) {
      if (cancelled.has(topic)) continue;
      cancelled.add(topic);
      interrupted += await cancelOn(transport, topic, root, reason);
    }
  }
  // The client may have permission to cancel tasks but not to list them. So also cancel the root task in its own queue,
  // and let the broker find its descendants.
  const isTask = !topics.length && (FULL_ID.test(root) || (SHORT_ID.test(root) && !cancelled.size));
  if (isTask && !cancelled.has(queueOf(root))) {
    try {
      return interrupted + (await cancelOn(transport, queueOf(root), parseTaskId(root).id, reason));
    } catch (error) {
      if (!(error instanceof Refused)) throw error;
      if (error.kind !== "not_found") {
        if (!cancelled.size) throw error;
        transport.logger.warn(`task ${root} itself may go on: ${error.message}`);
      }
    }
  }
  if (cancelled.size) return interrupted;
  throw new Refused(`no task of "${root}" was found where this client may read; name its topics`, "not_found");
}

/** Cancels the task with this name. One request is enough, because the broker finds the task's descendants. */
export function cancelNamed(transport: Transport, name: TaskName, reason: string): Promise<number> {
  return cancelOn(transport, name.topic, name, reason);
}

async function cancelOn(transport: Transport, topic: string, root: string | TaskName, reason: string): Promise<number> {
  const path = topicPath(topic, "cancel");
  const body = root instanceof TaskName ? { task_name: root.text, reason } : { root, reason };
  const answer = await transport.call<{ interrupted: number; is_incomplete?: boolean }>(path, body);
  if (answer.is_incomplete) {
    const cause = "not all could be found, or this client may not cancel them";
    transport.logger.warn(`descendants of ${JSON.stringify(root)} may go on: ${cause}`);
  }
  return answer.interrupted;
}

async function topicsOf(transport: Transport, root: string): Promise<string[]> {
  let found: TaskList;
  try {
    found = await listTasks(transport, { root, limit: "1" });
  } catch (error) {
    if (error instanceof Refused && error.kind === "denied" && (FULL_ID.test(root) || SHORT_ID.test(root))) return [];
    throw error;
  }
  for (const gap of found.gaps) transport.logger.warn(`${JSON.stringify(root)} may have more tasks: ${gap}`);
  const topics = found.topics.map(baseName);
  // If a broker did not respond to the listing, it may own the root task, so add that task's queue.
  if (found.gaps.length && FULL_ID.test(root)) topics.push(queueOf(root));
  return topics;
}

function queueOf(task: string): string {
  return baseName(parseTaskId(task).partition);
}
