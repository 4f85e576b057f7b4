// Takes whatever a client sends through the middleware, and adds the trace context.

import { currentTask } from "../current.js";
import { type Submission, submitMiddleware } from "../middleware.js";
import { sentry, SENTRY_TRACE } from "../sentry.js";
import { TooLarge } from "../transport/answers.js";
import { hasReason, MESSAGE_TOO_LARGE, TOO_MANY_ATTRIBUTES } from "../transport/reasons.js";
import type { Attributes, Options } from "../values/options.js";
import { registeredSdk } from "./opentelemetry.js";
import { inherited, inSendSpan, withoutInherited } from "./tracing.js";

type Send<T> = (attributes: Attributes) => Promise<T>;

/**
 * Runs the middleware, and calls `send` with the resulting options. Unless a middleware waits, this is synchronous, so
 * messages keep their order. `mayGrow` allows adding Sentry's attributes; pass false if the message's size is checked
 * only after `send` has ended.
 */
export function sending<T>(
  method: Submission["method"],
  topic: string,
  data: unknown,
  given: Options,
  send: (options: Options) => Promise<T>,
  mayGrow = true,
): Promise<T> {
  if (submitMiddleware.isEmpty && !registeredSdk() && !sentry && !inherited()) return send(given);
  const { attributes, ...options } = given;
  const submission: Submission = Object.freeze({ method, topic, data, options, attributes: { ...attributes } });
  return submitMiddleware.run(submission, () =>
    traced(submission, (final) => send({ ...options, attributes: final }), mayGrow),
  );
}

function traced<T>({ method, topic, options, attributes }: Submission, send: Send<T>, mayGrow: boolean): Promise<T> {
  const given = { ...attributes, ...options.attributes };
  // A schedule gets no trace context, because each task that it submits begins a trace of its own.
  if (method === "schedule") {
    const { [SENTRY_TRACE]: trace, ...others } = given;
    const isCopied = sentry && trace === currentTask()?.attributes[SENTRY_TRACE];
    return send(withoutInherited(isCopied ? others : given));
  }
  const sdk = registeredSdk();
  if (!sdk) {
    const w3c = "traceparent" in given ? undefined : inherited();
    const hasOwnContext = SENTRY_TRACE in given || "traceparent" in given;
    return ifItFits({ ...w3c, ...(mayGrow && !hasOwnContext && sentry?.traceAttributes()), ...given }, given, send);
  }
  // The span gets no message id for a request, or for a spawned child task, which the broker publishes only later.
  const idOf = (result: T) => (method === "request" || result === undefined ? undefined : String(result));
  return inSendSpan(sdk, topic, given, (withContext) => ifItFits(withContext, given, send), idOf);
}

/** Leaves out the trace context if the message is too large with it. */
async function ifItFits<T>(withContext: Attributes, given: Attributes, send: Send<T>): Promise<T> {
  try {
    return await send(withContext);
  } catch (error) {
    const isTooLarge = error instanceof TooLarge || hasReason(error, MESSAGE_TOO_LARGE, TOO_MANY_ATTRIBUTES);
    if (!isTooLarge || Object.entries(withContext).every(([name, value]) => given[name] === value)) throw error;
    return send(given);
  }
}
