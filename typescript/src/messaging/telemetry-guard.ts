// Keeps the errors of a telemetry SDK, and of the application's plug-ins for it, away from tasks and submits.

import { escapeLines } from "../values/escaping.js";

export class TelemetryGuard {
  #hasWarned = false;

  constructor(private readonly sdkName: string) {}

  /** Calls `use`, and returns undefined if it throws. Only the first such error is logged. */
  call<T>(use: () => T): T | undefined {
    try {
      return use();
    } catch (error) {
      this.#warn(error);
      return undefined;
    }
  }

  /**
   * Calls `work` exactly once: inside the SDK's wrapper `enter`, or directly if the wrapper does not call it. Returns
   * or throws only what `work` does.
   */
  around<T>(enter: (work: () => unknown) => unknown, work: () => T): T {
    let outcome: { value: T } | { error: unknown } | undefined;
    const runOnce = () => {
      try {
        outcome ??= { value: work() };
      } catch (error) {
        outcome = { error };
      }
      return outcome;
    };
    // Return the promise of `work` to the telemetry SDK, which may keep its scope open until the promise settles. The
    // SDK may return a derived promise, whose rejection must be handled.
    const derived = this.call(() =>
      enter(() => {
        const inner = runOnce();
        return "value" in inner ? inner.value : undefined;
      }),
    );
    if (derived instanceof Promise) derived.catch(() => undefined);
    const final = runOnce();
    if ("error" in final) throw final.error;
    return final.value;
  }

  /** Logs the first error to the console, because a telemetry SDK belongs to the process and not to a client. */
  #warn(error: unknown): void {
    if (this.#hasWarned) return;
    this.#hasWarned = true;
    try {
      const cause = escapeLines((error instanceof Error && error.stack) || String(error));
      console.warn(`danube-tasks: ${this.sdkName} has failed; tasks continue, and this is logged once: ${cause}`);
    } catch {
      // Even the warning can throw, because the failing SDK may have instrumented the console.
    }
  }
}
