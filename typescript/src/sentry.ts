// Gives each attempt a Sentry scope and a trace, and sends the failures that end a task.

import type { Context } from "./context.js";
import { TelemetryGuard } from "./messaging/telemetry-guard.js";
import type { Failure } from "./transport/wire.js";
import { baseName } from "./values/names.js";
import type { Attributes } from "./values/options.js";

interface Scope {
  setTags(tags: Record<string, string>): unknown;
  setFingerprint(fingerprint: string[]): unknown;
  clearBreadcrumbs(): unknown;
  addEventProcessor(processor: <E extends { fingerprint?: string[] }>(event: E) => E | null): unknown;
}

/** The part of Sentry's SDK that the package uses. */
export interface SentrySdk {
  withScope<T>(callback: (scope: Scope) => T): T;
  withIsolationScope<T>(callback: (scope: Scope) => T): T;
  captureException(exception: unknown): unknown;
  captureEvent(event: { level: "error"; exception: { values: { type: string; value: string }[] } }): unknown;
  flush(timeoutMs?: number): PromiseLike<unknown>;
}

interface PropagationContext {
  traceId: string;
}

interface TracingScope {
  getPropagationContext(): PropagationContext;
  setPropagationContext(context: PropagationContext): unknown;
}

/** The tracing functions of Sentry's SDK. They are absent if an application passes only the members of `SentrySdk`. */
interface TracingSdk {
  continueTrace(
    headers: { sentryTrace: string | undefined; baggage: string | undefined },
    work: () => unknown,
  ): unknown;
  getCurrentScope(): TracingScope;
  getActiveSpan(): object | undefined;
  withActiveSpan(span: object | null, work: (scope: TracingScope) => unknown): unknown;
  getTraceData?(): Record<string, string | undefined>;
}

/** The other form of `withIsolationScope`, which enters an existing scope. */
type Reenter = <T>(scope: Scope, callback: () => T) => T;

/** @internal */
export const SENTRY_TRACE = "sentry-trace";

class Sentry {
  readonly #guard = new TelemetryGuard("Sentry");
  readonly #scopes = new WeakMap<Context, Scope>();
  readonly #traces = new WeakMap<Context, { span: object | null; propagation: PropagationContext }>();
  readonly #tracing: TracingSdk | undefined;
  /** The trace that the SDK gives to all code outside of a request, for the life of the process. */
  readonly #processTraceId: string | undefined;

  constructor(readonly sdk: SentrySdk) {
    this.#tracing = "withActiveSpan" in sdk ? (sdk as unknown as TracingSdk) : undefined;
    this.#processTraceId = this.#guard.call(() => this.#currentTraceId());
  }

  /**
   * Whether the SDK can fork scopes. With another OpenTelemetry context manager, Sentry before version 11 has a single
   * scope, which must not be modified.
   */
  get #hasScopes(): boolean {
    return this.sdk.withScope((outer) => this.sdk.withScope((inner) => inner !== outer));
  }

  /**
   * Enters the scope of an attempt. A report thus has the trace, and the tags and breadcrumbs that its handler has left.
   * `traceId` is that of the attempt's OpenTelemetry span, if it has one.
   */
  inScope<T>(ctx: Context, work: () => T, traceId?: string): T {
    const enter = (inner: () => unknown) =>
      this.#hasScopes ? this.#isolate(ctx, () => this.#inTrace(ctx, traceId, inner)) : inner();
    return this.#guard.around(enter, work);
  }

  /** Whether the current trace is only Sentry's process-wide default, which a submitted task should not continue. */
  get isOutsideOfTraces(): boolean {
    return !!this.#guard.call(() => !this.#tracing?.getActiveSpan() && this.#currentTraceId() === this.#processTraceId);
  }

  /** Returns the attributes with which a task continues the caller's trace. */
  traceAttributes(): Attributes | undefined {
    if (this.isOutsideOfTraces) return undefined;
    return this.#guard.call(() => {
      const { [SENTRY_TRACE]: trace, baggage } = this.#tracing?.getTraceData?.() ?? {};
      return trace ? { [SENTRY_TRACE]: trace, ...(baggage && { baggage }) } : undefined;
    });
  }

  /** Calls `log`, and drops the Sentry events that a logging integration creates from its output. */
  muted(log: () => void): void {
    const enter = (inner: () => unknown) =>
      this.sdk.withScope((scope) => {
        if (this.#hasScopes) scope.addEventProcessor(() => null);
        return inner();
      });
    this.#guard.around(enter, log);
  }

  capture(ctx: Context, { type, message }: Failure, thrown: unknown): void {
    this.#guard.call(() => {
      this.sdk.withScope((scope) => {
        if (this.#hasScopes) keepApart(scope, ctx.id);
        if (thrown !== undefined) this.sdk.captureException(thrown);
        else this.sdk.captureEvent({ level: "error", exception: { values: [{ type, value: message }] } });
      });
    });
  }

  #currentTraceId(): string | undefined {
    return this.#tracing?.getCurrentScope().getPropagationContext().traceId;
  }

  #isolate(ctx: Context, work: () => unknown): unknown {
    const existing = this.#scopes.get(ctx);
    if (existing) return (this.sdk as unknown as { withIsolationScope: Reenter }).withIsolationScope(existing, work);
    return this.sdk.withIsolationScope((scope) => {
      this.#scopes.set(ctx, scope);
      scope.clearBreadcrumbs();
      scope.setTags({ "task.id": ctx.id, "task.queue": baseName(ctx.topic), "task.attempt": String(ctx.attempt) });
      return work();
    });
  }

  /** The SDK keeps a trace in the current scope and the active span, not in the isolation scope. */
  #inTrace(ctx: Context, traceId: string | undefined, work: () => unknown): unknown {
    const sdk = this.#tracing;
    if (!sdk) return work();
    const existing = this.#traces.get(ctx);
    if (existing) {
      return sdk.withActiveSpan(existing.span, (scope) => {
        scope.setPropagationContext(existing.propagation);
        return work();
      });
    }
    const begin = () => {
      const scope = sdk.getCurrentScope();
      if (traceId) scope.setPropagationContext({ ...scope.getPropagationContext(), traceId });
      this.#traces.set(ctx, { span: sdk.getActiveSpan() ?? null, propagation: scope.getPropagationContext() });
      return work();
    };
    if (traceId) return begin();
    // Without a valid `sentry-trace` header, `continueTrace` begins a new trace.
    return sdk.continueTrace({ sentryTrace: sentryTraceOf(ctx.attributes), baggage: ctx.attributes.baggage }, begin);
  }
}

/**
 * Returns a task's `sentry-trace` header. Falls back to the W3C trace context without its sampling decision, which was
 * made for another backend.
 */
function sentryTraceOf(attributes: Attributes): string | undefined {
  return attributes[SENTRY_TRACE] ?? /^00-([0-9a-f]{32}-[0-9a-f]{16})-/.exec(attributes.traceparent ?? "")?.[1];
}

function keepApart(scope: Scope, id: string): void {
  // Sentry drops an event that equals the previous one, even from a different task. An id in the fingerprint prevents
  // that. It is removed after the duplicate check, so that Sentry still groups the events.
  scope.setFingerprint([id]);
  scope.addEventProcessor((event) => {
    event.fingerprint = event.fingerprint?.filter((part) => part !== id) ?? [];
    if (!event.fingerprint.length) delete event.fingerprint;
    return event;
  });
}

/** @internal */
export let sentry: Sentry | undefined;

/** Has the workers of this process report each task's final failure. `sdk` is `import * as Sentry from "@sentry/node"`. */
export function reportToSentry(sdk: SentrySdk): void {
  if (typeof (sdk as Partial<SentrySdk> | undefined)?.withIsolationScope !== "function")
    throw new TypeError('pass the module of the SDK: import * as Sentry from "@sentry/node"');
  sentry = new Sentry(sdk);
}
