// Request and reply, for both sides.

import { logFields } from "../current.js";
import { NoResponder, Refused, RequestFailed, ResponderLost } from "../errors.js";
import { StoredMessage } from "../message.js";
import { type Deferred, sleep } from "../transport/async.js";
import type { Failure, Probe, Stored } from "../transport/wire.js";
import { CONTENT_TYPE, type DataType, encode } from "../values/codec.js";
import { type Duration, millis } from "../values/duration.js";
import { parseTaskId, randomHex, topicName, topicPath } from "../values/names.js";
import { type Attributes, attributesOf, checkText, type Optional, type Options, PREFIX } from "../values/options.js";
import { failureOf, reasonOf } from "../workers/outcome.js";
import type { Backend } from "./backend.js";
import { CORRELATION_ID } from "./replies.js";

/** Marks a request whose caller reads the stored result. */
export const REPLY_AS_RESULT = "x-reply-as-result";
const REPLY_TO = `${PREFIX}reply-to`;
/** The subscription that replies to a request, or whose outcome a child's parent gets. Others get a plain task. */
export const REPLY_FROM = "x-reply-from";
const ERROR = `${PREFIX}error`;
/** The interval at which a waiting request is checked for a failed delivery. */
const CHECK_MS = 1_000;
/** A request with a longer timeout does not expire. The broker refuses durations of over 100 years. */
const EXPIRES_MS_MAX = 365 * 24 * 3_600_000;

export type RequestOptions<R = unknown> = Options &
  Optional<{
    /** Unless `expires` is given, the request is discarded if it has not started by then. */
    timeout: Duration;
    /** The subscription that replies. The default is that of the worker or `Queue`, or else `workers` or the only one. */
    subscription: string;
    /** The default is the topic's name with `-replies`. All who may read it see all replies. */
    replyTopic: string;
    resultType: DataType<R>;
    signal: AbortSignal;
  }>;

export type Outcome = { value: unknown; failure?: undefined } | { value?: undefined; failure: Failure };

export function isRequest(attributes: Attributes): boolean {
  return REPLY_AS_RESULT in attributes || (REPLY_TO in attributes && CORRELATION_ID in attributes);
}

/** Turns a request into a plain task if a subscription other than `subscription` replies to it. */
export function dropForeignReplyAddress(attributes: Attributes, subscription: string): void {
  if ((attributes[REPLY_FROM] ?? subscription) === subscription) return;
  for (const name of [REPLY_TO, CORRELATION_ID]) Reflect.deleteProperty(attributes, name);
}

export async function request<R>(backend: Backend, topic: string, data: unknown, given: RequestOptions<R>): Promise<R> {
  const { timeout = 30, replyTopic, subscription, resultType, signal, ...options } = given;
  checkText("subscription", subscription ?? "");
  const timeoutMs = millis(timeout);
  const replyTo = topicName(replyTopic ?? `${topic}-replies`);
  if (replyTo.includes("*")) throw new Refused(`${replyTo} is a pattern, and cannot take replies`);
  const correlation = randomHex(16);
  const own = {
    [REPLY_TO]: replyTo,
    [CORRELATION_ID]: correlation,
    [`${PREFIX}deadline-ms`]: String(Date.now() + timeoutMs),
  };
  // The attributes that depend on the topic are added once it has been probed.
  const submit = backend.prepare(topic, data, { ...options, attributes: { ...options.attributes, ...own } }, false);
  const hasExpiry =
    options.expires != null ||
    Object.keys(options.attributes ?? {}).some((name) => name.startsWith(`${PREFIX}expires-`));
  const exchange = async (signal: AbortSignal) => {
    const probe = await requireResponder(backend, topic);
    const expires = probe.expires_requests && !hasExpiry && timeoutMs <= EXPIRES_MS_MAX;
    const added = { ...replyFrom(topic, subscription, probe), ...(expires && attributesOf({ expires: timeout })) };
    const reply = await backend.replies.expect(replyTo, correlation, signal);
    const task = await submit({ timeoutMs: Infinity, signal }, added);
    watchForLoss(backend, task, reply, signal).catch((error: unknown) => reply.reject(error));
    const message = await reply.promise;
    const reason = message.attributes[ERROR];
    if (reason) throw new RequestFailed(`request ${task} failed: ${reason}`);
    return new StoredMessage(message, backend.transport.readInteger, resultType).data;
  };
  return backend.transport.within(`a request on ${topic}`, { timeoutMs, signal }, exchange, topicName(topic));
}

async function requireResponder({ transport, probes }: Backend, topic: string): Promise<Probe> {
  const probing =
    probes.get(topic) ?? transport.call<Probe>(topicPath(topic, "probe")).finally(() => probes.delete(topic));
  probes.set(topic, probing);
  const probe = await probing;
  if (!probe.has_consumers) {
    throw new NoResponder(`${topic} has no consumer; start a worker there, or submit the task instead`);
  }
  return probe;
}

function replyFrom(topic: string, given: string | undefined, probe: Probe): Attributes {
  const subscription = given || probe.result_subscription;
  if (subscription) return { [REPLY_FROM]: subscription };
  if (!probe.needs_subscription) return {};
  const remedy = "pass the `subscription` that should reply";
  throw new Refused(`${topic} has several subscriptions, and none is \`workers\`; ${remedy}`, "precondition");
}

/** A reply may still be on its way when its task has ended, so that must be reported twice. */
async function watchForLoss(
  { transport }: Backend,
  task: string,
  reply: Deferred<Stored>,
  signal: AbortSignal,
): Promise<void> {
  const { partition, offset } = parseTaskId(task);
  const path = `${topicPath(partition, "probe")}?offset=${offset}`;
  for (let timesLost = 0; timesLost < 2;) {
    await sleep(CHECK_MS, signal);
    if (reply.isDone) return;
    if ((await transport.call<{ is_lost: boolean }>(path, undefined, { timeoutMs: Infinity, signal })).is_lost)
      timesLost++;
  }
  const causes = "its lease ended, it was cancelled or discarded, or the reply was lost";
  throw new ResponderLost(`request ${task} has no reply: ${causes}`);
}

/** Publishes the reply if the request names a reply topic. A value that cannot be sent is replaced with that error. */
export async function reply(
  backend: Backend,
  request: Stored & { attempt: number },
  { value, failure }: Outcome,
): Promise<void> {
  const { [REPLY_TO]: topic, [CORRELATION_ID]: correlation } = request.attributes;
  if (topic === undefined || correlation === undefined) return;
  try {
    const { content_type, ...body } = failure ? { text: "", content_type: "" } : encode(value);
    const label = failure ? { [ERROR]: reasonOf(failure) } : { [CONTENT_TYPE]: content_type };
    const message = { ...body, attributes: { ...label, [CORRELATION_ID]: correlation } };
    await backend.publisher.send(topicName(topic), message, { create_as: "non_reliable" });
  } catch (error) {
    if (!failure && (error instanceof Refused || error instanceof TypeError))
      return reply(backend, request, { failure: failureOf(error) });
    backend.transport.logger.warn(
      `the reply of task ${request.id} is lost: ${JSON.stringify(failureOf(error).message)}`,
      logFields(request),
    );
  }
}
