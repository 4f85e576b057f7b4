// Keeps the errors of a telemetry SDK, and of the application's plug-ins for it, away from tasks and submits.

import { escapeControls } from "../values/escaping.js";

export class TelemetryGuard {
  #hasWarned = false;

  constructor(private readonly sdkName: string) {}

  /** Returns nothing if `use` throws. */
  call<T>(use: () => T): T | undefined {
    try {
      return use();
    } catch (error) {
      this.#warn(error);
      return undefined;
    }
  }

  /** Calls `work` exactly once, within `enter` if that gets so far. The outcome is that of `work` alone. */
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
    // An SDK may keep its scope until the promise of `work` is settled, and derive another one from it.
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

  /** Uses the console, because an SDK belongs to the process and not to a client. */
  #warn(error: unknown): void {
    if (this.#hasWarned) return;
    this.#hasWarned = true;
    try {
      const cause = escapeControls((error instanceof Error && error.stack) || String(error));
      console.warn(`danube-tasks: ${this.sdkName} has failed; tasks continue, and this is logged once: ${cause}`);
    } catch {
      // The SDK may have instrumented the console too.
    }
  }
}
