// Finds the application's OpenTelemetry SDK. All copies of version 1 of `@opentelemetry/api` share it through a global
// symbol, so no import is needed, which a bundler would fail to resolve where the API is absent.

import type { Attributes } from "../values/options.js";

export const SPAN_KEY = Symbol.for("OpenTelemetry Context Key SPAN");
const API_KEY = Symbol.for("opentelemetry.js.api.1");
const LOGS_KEY = Symbol.for("io.opentelemetry.js.api.logs");
const LOGS_API_VERSION = 1;

export const SpanKind = { CLIENT: 2, PRODUCER: 3, CONSUMER: 4 } as const;
export const STATUS_ERROR = 2;

export type SpanAttributes = Record<string, string | number>;

export interface TraceContext {
  getValue(key: symbol): unknown;
  setValue(key: symbol, value: unknown): TraceContext;
  deleteValue(key: symbol): TraceContext;
}

export interface Span {
  spanContext(): { traceId: string; spanId: string };
  setAttribute(name: string, value: string): unknown;
  setStatus(status: { code: number; message: string }): unknown;
  addEvent(name: string, attributes: SpanAttributes): unknown;
  end(): void;
}

interface SpanOptions {
  kind: number;
  attributes: SpanAttributes;
  links: { context: object }[];
  root?: boolean;
}

interface Provider {
  forceFlush?(): Promise<void>;
}

interface Globals {
  [API_KEY]?: Partial<Sdk> & { metrics?: Provider };
  [LOGS_KEY]?: (version: number) => Provider;
}

export interface Sdk {
  trace: {
    getTracer(
      name: string,
      version: string,
    ): { startSpan(name: string, options: SpanOptions, parent: TraceContext): Span };
    getDelegate?(): Provider;
  };
  context: { active(): TraceContext; with<T>(context: TraceContext, work: () => T): T };
  propagation: {
    fields(): string[];
    inject(context: TraceContext, carrier: Attributes, setter: typeof CARRIER): void;
    extract(context: TraceContext, carrier: Attributes, getter: typeof CARRIER): TraceContext;
  };
}

/** Lets a propagator read and write attributes. */
export const CARRIER = {
  keys: (carrier: Attributes) => Object.keys(carrier),
  get: (carrier: Attributes, name: string) => carrier[name],
  set: (carrier: Attributes, name: string, value: string) => void (carrier[name] = value),
};

export const ROOT_CONTEXT = contextOf(new Map());

function contextOf(values: Map<symbol, unknown>): TraceContext {
  return {
    getValue: (key) => values.get(key),
    setValue: (key, value) => contextOf(new Map(values).set(key, value)),
    deleteValue: (key) => contextOf(new Map(values).set(key, undefined)),
  };
}

/** Returns nothing unless the application has registered a tracer provider, a context manager and a propagator. */
export function registeredSdk(): Sdk | undefined {
  const api = (globalThis as Globals)[API_KEY];
  return api?.trace && api.context && api.propagation ? (api as Sdk) : undefined;
}

export async function flushSpans(): Promise<void> {
  await (globalThis as Globals)[API_KEY]?.trace?.getDelegate?.().forceFlush?.();
}

export async function flushMetrics(): Promise<void> {
  await (globalThis as Globals)[API_KEY]?.metrics?.forceFlush?.();
}

export async function flushLogs(): Promise<void> {
  await (globalThis as Globals)[LOGS_KEY]?.(LOGS_API_VERSION).forceFlush?.();
}
