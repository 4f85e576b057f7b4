// Starts tasks under a name, alone or with a signal, and finds the task that has a name.

import type { Limits, Transport } from "../transport/transport.js";
import type { NewMessage, NewSignal } from "../transport/wire.js";
import { type NamedTask, parseTask, parseTaskId, type TaskId, taskPath, topicPath } from "../values/names.js";
import { checkMessageSize } from "./publisher.js";

/** The permission that a call needs with a task's id. A denial of the name's lookup names it. */
export type Permission = "Produce" | "Consume" | "ReadPayload" | "ManageTopic";

/** Each request under way needs a connection. */
const REQUESTS_MAX = 64;

export interface Start {
  taskName: string;
  restart?: boolean | undefined;
  signal?: NewSignal | undefined;
  /** It keeps a repeat from restarting the task that the first request has started. */
  requestId: string;
}

interface Holder {
  task: string;
  first_task: string;
}

export class Starter {
  readonly #queued: (() => void)[] = [];
  #requests = 0;

  constructor(private readonly transport: Transport) {}

  /** Starts a named task, and returns the id of the task that then has the name, whether new or existing. */
  start(topic: string, message: NewMessage, { taskName, restart, signal, requestId }: Start): Promise<string> {
    checkMessageSize(topic, message);
    const { transport } = this;
    const body = { task_name: taskName, message, restart, signal, request_id: requestId };
    return transport.within(`the start of task ${JSON.stringify(taskName)} on ${topic}`, {}, async (ended) => {
      if (++this.#requests > REQUESTS_MAX) await new Promise<void>((resolve) => this.#queued.push(resolve));
      try {
        const limits = { timeoutMs: Infinity, signal: ended };
        return (await transport.call<{ task: string }>(topicPath(topic, "start"), body, limits)).task;
      } finally {
        this.#requests--;
        this.#queued.shift()?.();
      }
    });
  }
}

/**
 * Resolves a task's id or name to its id. A call with several requests must use the id, because a name may pass to
 * another task meanwhile.
 */
export async function resolveTask(
  transport: Transport,
  task: unknown,
  permission: Permission,
  limits?: Limits,
): Promise<TaskId> {
  const given = parseTask(task);
  return "offset" in given ? given : parseTaskId((await holderOf(transport, given, permission, limits)).task);
}

/** Finds the task that has a name, and the first task of its chain. Any permission on tasks is enough. */
export function holderOf(
  transport: Transport,
  { id }: NamedTask,
  permission: Permission,
  limits?: Limits,
): Promise<Holder> {
  return transport.call(taskPath(id, "resolve", { for_permission: permission }), undefined, limits);
}
