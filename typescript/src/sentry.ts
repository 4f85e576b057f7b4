// Gives each attempt a Sentry scope of its own, and sends the failures that end a task.

import type { Context } from "./context.js";
import type { Failure } from "./transport/wire.js";
import { baseName } from "./values/names.js";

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

/** The other form of `withIsolationScope`, which enters an existing scope. */
type Reenter = <T>(scope: Scope, callback: () => T) => T;

class Sentry {
  readonly #scopes = new WeakMap<Context, Scope>();

  constructor(readonly sdk: SentrySdk) {}

  /** Beside another OpenTelemetry context manager, versions before 11 have one scope, which must stay as it is. */
  get #hasScopes(): boolean {
    return this.sdk.withScope((outer) => this.sdk.withScope((inner) => inner !== outer));
  }

  /** Enters the scope of an attempt. A report thus has the tags and breadcrumbs that its handler has left. */
  inScope<T>(ctx: Context, work: () => T): T {
    if (!this.#hasScopes) return work();
    const existing = this.#scopes.get(ctx);
    if (existing) return (this.sdk as unknown as { withIsolationScope: Reenter }).withIsolationScope(existing, work);
    return this.sdk.withIsolationScope((scope) => {
      this.#scopes.set(ctx, scope);
      scope.clearBreadcrumbs();
      scope.setTags({ "task.id": ctx.id, "task.queue": baseName(ctx.topic), "task.attempt": String(ctx.attempt) });
      return work();
    });
  }

  /** Drops the events that an integration makes of what `log` writes. */
  muted(log: () => void): void {
    this.sdk.withScope((scope) => {
      if (this.#hasScopes) scope.addEventProcessor(() => null);
      log();
    });
  }

  capture(ctx: Context, { type, message }: Failure, thrown: unknown): void {
    this.sdk.withScope((scope) => {
      if (this.#hasScopes) keepApart(scope, ctx.id);
      if (thrown !== undefined) this.sdk.captureException(thrown);
      else this.sdk.captureEvent({ level: "error", exception: { values: [{ type, value: message }] } });
    });
  }
}

function keepApart(scope: Scope, id: string): void {
  // The SDK drops an event that equals the previous one, also if it is of another task. The id tells them apart,
  // and is removed after that check, so that they are still grouped.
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
