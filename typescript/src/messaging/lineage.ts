// What a task passes on to the tasks that it submits: its task tree, and for a workflow its priority and fairness key.

import type { Context } from "../context.js";
import { runAsTask } from "../current.js";
import { hasReason, MESSAGE_TOO_LARGE } from "../transport/reasons.js";
import { dropStaleLabel } from "../values/codec.js";
import { FIRST_TASK, TASK_NAME } from "../values/naming.js";
import { type Attributes, INHERITED, type Options, PREFIX } from "../values/options.js";

const TENANT_ATTRIBUTES = [`${PREFIX}priority`, `${PREFIX}fairness-key`];
const ANCESTORS_LEN_MAX = 1024;
/** Attributes that describe only one task. They are removed if a handler copies its task's attributes to another. */
const OWN_ATTRIBUTES = [
  ...["parent-msg-id", "ancestors", "deliver-at-ms", "expires-at-ms", "checkpoint-b64", "answer-b64"],
  ...["replayed-from-dlq", "replayed-subscription", "deferred-by", "parent-end"],
  ...["allow-large-result", "clock-jump"],
]
  .map((name) => PREFIX + name)
  .concat("x-reply-as-result", "x-original-idempotency-key", "x-replayed-from", "x-replay-count", "x-delivery-attempt")
  .concat("x-reply-from", TASK_NAME, FIRST_TASK);
/** The two attributes that together make a task a request. If only one is set, it is the application's own. */
const REPLY_ADDRESS = [`${PREFIX}reply-to`, `${PREFIX}correlation-id`];

/** Returns `options` with the root, parent and ancestors that make a new task a descendant of the task of `ctx`. */
export function below<O extends Options>(ctx: Context, data: unknown, options: O): O {
  const lineage: Attributes = { [`${PREFIX}parent-msg-id`]: ctx.id };
  const above = ctx.attributes[`${PREFIX}ancestors`] ?? ctx.attributes[`${PREFIX}parent-msg-id`] ?? "";
  if (above || ctx.root !== ctx.id) {
    // The list of ancestors is cut at a space. The trailing space keeps the last id if the whole list fits the limit.
    const ancestors = `${`${ctx.id} ${above}`.trim()} `;
    lineage[`${PREFIX}ancestors`] = ancestors.slice(0, ancestors.lastIndexOf(" ", ANCESTORS_LEN_MAX));
  }
  const attributes = { ...lineage, ...passedOn(ctx, data, options) };
  return { ...options, root: options.root ?? ctx.root, attributes };
}

/** Returns the given attributes, without those that describe only the task of `ctx`. */
export function passedOn(ctx: Context, data: unknown, options: Options): Attributes {
  const isRequest = REPLY_ADDRESS.every((name) => name in ctx.attributes);
  const own = isRequest ? [...OWN_ATTRIBUTES, ...REPLY_ADDRESS] : OWN_ATTRIBUTES;
  const given = Object.entries(options.attributes ?? {}).filter(
    ([name, value]) => !own.includes(name) || value !== ctx.attributes[name],
  );
  const attributes = Object.fromEntries(given);
  dropStaleLabel(data, attributes, ctx.attributes);
  return attributes;
}

/**
 * Passes a workflow's priority and fairness key on to a task that it submits. For tasks that the broker publishes, such
 * as spawned children, the broker does that.
 */
export function withTenant<O extends Options>(ctx: Context, options: O): O {
  if (!ctx.workflow) return options;
  const tenant = Object.entries(ctx.attributes).filter(([name]) => TENANT_ATTRIBUTES.includes(name));
  return { ...options, [INHERITED]: Object.fromEntries(tenant) };
}

/**
 * Sends a child task, and tries again without its list of ancestors if it is too large. A cancellation can still find
 * the child by its parent.
 */
export async function sendChild<O extends Options, R>(
  ctx: Context,
  options: O,
  send: (options: O) => Promise<R>,
): Promise<R> {
  try {
    return await runAsTask(ctx, () => send(options));
  } catch (error) {
    const { [`${PREFIX}ancestors`]: ancestors, ...attributes } = options.attributes ?? {};
    if (!ancestors || !hasReason(error, MESSAGE_TOO_LARGE)) throw error;
    return runAsTask(ctx, () => send({ ...options, attributes }));
  }
}
