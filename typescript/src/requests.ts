// Request and reply, for both sides.
//
// A reply topic stores nothing and so cannot be pulled from. This package's requests therefore ask for the reply as
// the task's result. Its workers also answer the requests of other clients on their reply topics.

import type { Backend } from "./backend.js";
import { CONTENT_TYPE, convert, type DataType, encode } from "./codec.js";
import { type Duration, millis } from "./duration.js";
import { NoResponder, Refused, RequestFailed, ResponderLost, TimeoutError } from "./errors.js";
import { parseTaskId, type TaskId, topicName, topicPath } from "./names.js";
import { type Attributes, type Optional, type Options, PREFIX } from "./options.js";
import { failureOf, reasonOf } from "./outcome.js";
import { hasEnded, resultOf, storedError } from "./task.js";
import type { Failure, Stored, Task } from "./wire.js";

export const REPLY_AS_RESULT = "x-reply-as-result";
const REPLY_TO = `${PREFIX}reply-to`;
const CORRELATION_ID = `${PREFIX}correlation-id`;
/** The interval at which a waiting request is checked for a failed delivery. */
const CHECK_MS = 2_000;

export type RequestOptions<R = unknown> = Options &
  Optional<{ timeout: Duration; resultType: DataType<R>; signal: AbortSignal }>;

export type Outcome = { value: unknown; failure?: undefined } | { value?: undefined; failure: Failure };

export function isRequest(attributes: Attributes): boolean {
  return REPLY_AS_RESULT in attributes || (REPLY_TO in attributes && CORRELATION_ID in attributes);
}

export async function request<R>(backend: Backend, topic: string, data: unknown, given: RequestOptions<R>): Promise<R> {
  const { timeout = 30, resultType, signal, ...options } = given;
  const timeoutMs = millis(timeout);
  const own = { [REPLY_AS_RESULT]: "true", [`${PREFIX}deadline-ms`]: String(Date.now() + timeoutMs) };
  const submit = backend.prepare(topic, data, { ...options, attributes: { ...options.attributes, ...own } });
  const task = await backend.transport.within(`a request on ${topic}`, { timeoutMs, signal }, async (signal) => {
    await requireResponder(backend, topic);
    return firstOutcome(backend, parseTaskId(await submit({ timeoutMs: Infinity, signal })), signal);
  });
  const error = storedError(task) ?? task.error;
  if (error?.type) throw new RequestFailed(`request ${task.id} failed: ${reasonOf(error)}`, { cause: error });
  if (task.state !== "done") {
    throw new ResponderLost(`request ${task.id} has no reply: ${error?.message ?? `it ended as ${task.state}`}`);
  }
  return convert(resultOf(task), resultType);
}

async function requireResponder({ transport, probes }: Backend, topic: string): Promise<void> {
  const probe =
    probes.get(topic) ??
    transport.call<{ has_consumers: boolean }>(topicPath(topic, "probe")).finally(() => probes.delete(topic));
  probes.set(topic, probe);
  if (!(await probe).has_consumers) {
    throw new NoResponder(`${topic} has no consumer; start a worker there, or submit the task instead`);
  }
}

/** Returns the task once it has ended, or one of its deliveries has failed. */
async function firstOutcome({ results }: Backend, id: TaskId, signal: AbortSignal): Promise<Task> {
  for (;;) {
    try {
      return await results.watch(id, "", { timeoutMs: CHECK_MS, signal });
    } catch (error) {
      if (!(error instanceof TimeoutError)) throw error;
    }
    const task = await results.check(id, "", { timeoutMs: Infinity, signal });
    if (task.error || hasEnded(task)) return task;
  }
}

/** Publishes the reply if the request names a reply topic. A value that cannot be sent is replaced with that error. */
export async function reply(backend: Backend, request: Stored, { value, failure }: Outcome): Promise<void> {
  const { [REPLY_TO]: topic, [CORRELATION_ID]: correlation } = request.attributes;
  if (topic === undefined || correlation === undefined) return;
  try {
    const { content_type, ...body } = failure ? { text: "", content_type: "" } : encode(value);
    const label = failure ? { [`${PREFIX}error`]: reasonOf(failure) } : { [CONTENT_TYPE]: content_type };
    const message = { ...body, attributes: { ...label, [CORRELATION_ID]: correlation } };
    await backend.publisher.send(topicName(topic), message, { must_exist: true });
  } catch (error) {
    if (!failure && (error instanceof Refused || error instanceof TypeError))
      return reply(backend, request, { failure: failureOf(error) });
    backend.transport.logger.warn(
      `the reply of task ${request.id} is lost: ${JSON.stringify(failureOf(error).message)}`,
    );
  }
}
