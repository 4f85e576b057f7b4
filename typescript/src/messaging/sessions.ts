// Starts tasks under a name, alone or with a signal, and finds the task that has a name.

import { Refused } from "../errors.js";
import type { Limits, Transport } from "../transport/transport.js";
import type { NewMessage, NewSignal, Task } from "../transport/wire.js";
import { type NamedTask, parseTask, parseTaskId, type TaskId, topicPath } from "../values/names.js";
import { checkMessageSize } from "./publisher.js";
import { requestTask, taskUrl } from "./task-address.js";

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
        const started = transport.call<{ task: string }>(topicPath(topic, "start"), body, limits);
        return (await byName(transport, topic, started)).task;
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
export async function holderOf(
  transport: Transport,
  { id, topic }: NamedTask,
  permission: Permission,
  limits?: Limits,
): Promise<Holder> {
  try {
    const url = taskUrl({ task: id, action: "resolve", query: { for_permission: permission } });
    return await transport.call<Holder>(url, undefined, limits);
  } catch (error) {
    if (!(error instanceof Refused && mayLackResolve(error))) throw error;
  }
  // Before 0.4.0, a broker tells the id only with the task's state, which needs `Produce`.
  const get = (url: string) => transport.call<Task>(url, undefined, limits);
  const found = await byName(transport, topic, requestTask(transport, { task: id }, get, limits));
  return { task: found.id, first_task: found.first_task ?? found.id };
}

/** A broker without names responds to an unknown route with `not_found`, and a later one with `invalid`. */
function mayLackResolve({ kind, message }: Refused): boolean {
  return kind === "not_found" ? message.includes("is not a route") : ["invalid", "unsupported"].includes(kind);
}

/** Awaits a request that addresses a task by name. If the broker is too old for names, throws an error that says so. */
export async function byName<T>(transport: Transport, topic: string, request: Promise<T>): Promise<T> {
  try {
    return await request;
  } catch (error) {
    const mayBeOld = error instanceof Refused && ["invalid", "not_found"].includes(error.kind);
    if (!mayBeOld || !(await isOldBroker(transport, topic))) throw error;
    throw new Refused("the broker runs a version that does not know task names; upgrade it", "unsupported");
  }
}

/**
 * Probes the route `:start` with a GET, which needs no permission and no queue. An old broker responds with
 * `not_found`, and a newer one refuses only the method.
 */
async function isOldBroker(transport: Transport, topic: string): Promise<boolean> {
  const response = transport.once(topicPath(topic, "start"), undefined, { isOptional: true });
  const error = await response.catch((error: unknown) => error);
  return error instanceof Refused && error.kind === "not_found";
}
