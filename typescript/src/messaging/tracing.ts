// Creates the spans of OpenTelemetry's messaging conventions, and passes their context on in attributes.

import type { Context } from "../context.js";
import { currentTask } from "../current.js";
import { LeaseLost } from "../errors.js";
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

const W3C_FIELDS = ["traceparent", "tracestate"];

const attemptContexts = new WeakMap<Context, TraceContext>();

/** Calls `send` with the span of a send, and the attributes with its context. A context that the caller has set stays. */
export async function inSendSpan<T>(
  sdk: Sdk,
  topic: string,
  attributes: Attributes,
  send: (span: Span, traced: Attributes) => Promise<T>,
): Promise<T> {
  const fresh = withoutInherited(attributes);
  const links = linksTo(sdk.propagation.extract(ROOT_CONTEXT, fresh, CARRIER));
  const kind = links.length ? SpanKind.CLIENT : SpanKind.PRODUCER;
  const active = activeContext(sdk);
  const span = tracerOf(sdk).startSpan(`send ${topic}`, { kind, attributes: described("send", topic), links }, active);
  try {
    const injected: Attributes = {};
    // Sentry's propagator injects only the active context.
    const inject = () => sdk.propagation.inject(sdk.context.active(), injected, CARRIER);
    if (!links.length) sdk.context.with(active.setValue(SPAN_KEY, span), inject);
    // The span is not active here, because the request may carry the messages of other callers too.
    return await send(span, Object.keys(injected).length ? { ...injected, ...fresh } : attributes);
  } catch (error) {
    fail(span, error);
    throw error;
  } finally {
    span.end();
  }
}

/** Makes the span of an attempt the active one. Its parent is the span of the send. */
export async function inProcessSpan<T>(sdk: Sdk, worker: Worker, ctx: Context, work: () => Promise<T>): Promise<T> {
  const parent = sdk.propagation.extract(ROOT_CONTEXT, ctx.attributes, CARRIER);
  const options = { kind: SpanKind.CONSUMER, attributes: ofAttempt(worker, ctx), links: linksTo(parent) };
  const span = tracerOf(sdk).startSpan(`process ${worker.topic}`, options, parent);
  const context = parent.setValue(SPAN_KEY, span);
  attemptContexts.set(ctx, context);
  try {
    return await sdk.context.with(context, work);
  } catch (error) {
    if (!ctx.cancelled && !ctx.parked) fail(span, error);
    throw error;
  } finally {
    if (ctx.cancelled && !(ctx.signal.reason instanceof LeaseLost)) fail(span, ctx.signal.reason);
    span.end();
  }
}

/** Returns the W3C trace context of the current task. A process without an SDK passes it on unchanged. */
export function inherited(): Attributes | undefined {
  const own = currentTask()?.attributes;
  if (own?.traceparent === undefined) return undefined;
  return Object.fromEntries(Object.entries(own).filter(([name]) => W3C_FIELDS.includes(name)));
}

/** Leaves out the trace context that a handler has copied from its own task's attributes. */
export function withoutInherited(attributes: Attributes): Attributes {
  const own = currentTask()?.attributes;
  if (!own) return attributes;
  const fields = [...W3C_FIELDS, ...(registeredSdk()?.propagation.fields() ?? [])];
  return Object.fromEntries(
    Object.entries(attributes).filter(([name, value]) => !fields.includes(name) || value !== own[name]),
  );
}

/** A callback that a handler has given to an event emitter or a pool may have no active span. */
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
  return remote ? [{ context: remote.spanContext() }] : [];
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
    // The conventions have renamed the first to the second. Most backends, and the broker's spans, use the first.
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
