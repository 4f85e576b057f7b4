// Creates the spans of OpenTelemetry's messaging conventions, and passes their context on in attributes.

import type { Context } from "../context.js";
import { currentTask } from "../current.js";
import { LeaseLost } from "../errors.js";
import { sentry, SENTRY_TRACE } from "../sentry.js";
import { VERSION } from "../transport/identity.js";
import { baseName } from "../values/names.js";
import type { Attributes } from "../values/options.js";
import type { Worker } from "../worker.js";
import { failureOf } from "../workers/outcome.js";
import {
  CARRIER,
  registeredSdk,
  ROOT_CONTEXT,
  type Sdk,
  type Span,
  SPAN_KEY,
  type SpanAttributes,
  SpanKind,
  STATUS_ERROR,
  type TraceContext,
} from "./opentelemetry.js";
import { TelemetryGuard } from "./telemetry-guard.js";

const W3C_FIELDS = ["traceparent", "tracestate"];
/** The trace id of a tracer that is switched off. */
const NO_TRACE = "0".repeat(32);

interface AttemptSpan {
  span: Span;
  context: TraceContext;
  traceId: string | undefined;
}

const guard = new TelemetryGuard("OpenTelemetry");
const attemptContexts = new WeakMap<Context, TraceContext>();

/** Calls `send` within the span of a send, with its context in the attributes. A context that the caller has set stays. */
export async function inSendSpan<T>(
  sdk: Sdk,
  topic: string,
  attributes: Attributes,
  send: (traced: Attributes) => Promise<T>,
  idOf: (result: T) => string | undefined,
): Promise<T> {
  const fresh = withoutInherited(attributes);
  const links = guard.call(() => linksTo(sdk.propagation.extract(ROOT_CONTEXT, fresh, CARRIER))) ?? [];
  const kind = links.length ? SpanKind.CLIENT : SpanKind.PRODUCER;
  const span = guard.call(() => {
    const active = activeContext(sdk);
    const root = !active.getValue(SPAN_KEY) && !!sentry?.isOutsideOfTraces;
    return tracerOf(sdk).startSpan(
      `send ${topic}`,
      { kind, attributes: described("send", topic), links, root },
      active,
    );
  });
  if (!span) return send(attributes);
  try {
    const injected = (links.length ? undefined : guard.call(() => attributesFor(sdk, span))) ?? {};
    // Do not make the span active during the send, because the HTTP request may also carry other callers' messages.
    const result = await send(Object.keys(injected).length ? { ...injected, ...fresh } : attributes);
    const id = idOf(result);
    if (id !== undefined) guard.call(() => span.setAttribute("messaging.message.id", id));
    return result;
  } catch (error) {
    guard.call(() => fail(span, error));
    throw error;
  } finally {
    guard.call(() => span.end());
  }
}

function attributesFor(sdk: Sdk, span: Span): Attributes {
  const injected: Attributes = {};
  // Sentry's propagator injects only the active context.
  const inject = () => sdk.propagation.inject(sdk.context.active(), injected, CARRIER);
  sdk.context.with(activeContext(sdk).setValue(SPAN_KEY, span), inject);
  // If Sentry 8 records no spans, it injects the trace of its scope, which may be that of the whole process.
  const isOfScope = injected[SENTRY_TRACE]?.startsWith(span.spanContext().traceId) === false;
  return isOfScope && !injected.traceparent && sentry?.isOutsideOfTraces ? {} : injected;
}

/** Makes the span of an attempt the active one. Its parent is the span of the send. */
export async function inProcessSpan<T>(
  sdk: Sdk,
  worker: Worker,
  ctx: Context,
  work: (traceId?: string) => Promise<T>,
): Promise<T> {
  const started = guard.call(() => startAttempt(sdk, worker, ctx));
  if (!started) return work();
  const { span, context, traceId } = started;
  attemptContexts.set(ctx, context);
  try {
    return await guard.around(
      (inner) => sdk.context.with(context, inner),
      () => work(traceId),
    );
  } catch (error) {
    if (!ctx.cancelled && !ctx.parked) guard.call(() => fail(span, error));
    throw error;
  } finally {
    if (ctx.cancelled && !(ctx.signal.reason instanceof LeaseLost)) guard.call(() => fail(span, ctx.signal.reason));
    guard.call(() => span.end());
  }
}

function startAttempt(sdk: Sdk, worker: Worker, ctx: Context): AttemptSpan {
  const parent = sdk.propagation.extract(ROOT_CONTEXT, ctx.attributes, CARRIER);
  const links = linksTo(parent);
  // Without `root`, Sentry's tracer puts all spans that have no parent into one trace.
  const options = { kind: SpanKind.CONSUMER, attributes: ofAttempt(worker, ctx), links, root: !links.length };
  const span = tracerOf(sdk).startSpan(`process ${worker.topic}`, options, parent);
  const { traceId } = span.spanContext();
  return { span, context: parent.setValue(SPAN_KEY, span), traceId: traceId === NO_TRACE ? undefined : traceId };
}

/** Returns the W3C trace context of the current task. A process without an OpenTelemetry SDK passes it on unchanged. */
export function inherited(): Attributes | undefined {
  const own = currentTask()?.attributes;
  if (own?.traceparent === undefined) return undefined;
  return Object.fromEntries(Object.entries(own).filter(([name]) => W3C_FIELDS.includes(name)));
}

/** Leaves out the trace context that a handler has copied from its own task's attributes. */
export function withoutInherited(attributes: Attributes): Attributes {
  const own = currentTask()?.attributes;
  if (!own) return attributes;
  const fields = [...W3C_FIELDS, ...(guard.call(() => registeredSdk()?.propagation.fields()) ?? [])];
  return Object.fromEntries(
    Object.entries(attributes).filter(([name, value]) => !fields.includes(name) || value !== own[name]),
  );
}

/**
 * Returns the active trace context, or that of the current attempt if no span is active. That can happen in a callback
 * that a handler has given to an event emitter or a pool.
 */
function activeContext(sdk: Sdk): TraceContext {
  const active = sdk.context.active();
  const ctx = currentTask();
  return (ctx && !active.getValue(SPAN_KEY) ? attemptContexts.get(ctx) : undefined) ?? active;
}

function tracerOf(sdk: Sdk) {
  return sdk.trace.getTracer("danube-tasks", VERSION);
}

function linksTo(context: TraceContext): { context: object }[] {
  const remote = context.getValue(SPAN_KEY) as Span | undefined;
  // Where there is no context, the propagator of Sentry 8 extracts a span without an id.
  return remote?.spanContext().spanId ? [{ context: remote.spanContext() }] : [];
}

function fail(span: Span, thrown: unknown): void {
  const { type, message, traceback } = failureOf(thrown);
  span.setAttribute("error.type", type);
  span.setStatus({ code: STATUS_ERROR, message });
  span.addEvent("exception", {
    "exception.type": type,
    "exception.message": message,
    "exception.stacktrace": traceback,
  });
}

function described(operation: string, topic: string): SpanAttributes {
  return {
    // The conventions have renamed `messaging.system` to `messaging.system.name`. Most backends, and the broker's
    // spans, use the old name.
    "messaging.system": "danube",
    "messaging.system.name": "danube",
    "messaging.operation.name": operation,
    "messaging.operation.type": operation,
    "messaging.destination.name": topic,
  };
}

function ofAttempt(worker: Worker, ctx: Context): SpanAttributes {
  const topic = baseName(ctx.topic);
  return {
    ...described("process", topic),
    "messaging.destination.subscription.name": worker.subscription,
    "messaging.message.id": ctx.id,
    "messaging.danube.delivery.attempt": ctx.attempt,
    ...(worker.topic.includes("*") && { "messaging.destination.template": worker.topic }),
    ...(topic !== ctx.topic && { "messaging.destination.partition.id": ctx.topic.replace(/.*-/, "") }),
  };
}
