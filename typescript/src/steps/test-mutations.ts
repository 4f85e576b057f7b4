// Detects in a replay test that a strict step takes an object which an earlier step has changed. It does no I/O.
//
// A worker would record the changed object, and hold the task at its next replay, which skips the change. A replay test
// restarts the handler after each step, so it would record the unchanged object and pass.

import { fingerprintOf } from "./fingerprint.js";

interface Input {
  step: string;
  /** Identifies the input across deliveries. */
  key: string;
  value: unknown;
  /** Its fingerprint before the step. */
  fingerprint: string;
}

/** The inputs of the steps of one delivery. */
export class Mutations {
  /** The objects that a step has changed in an earlier delivery. */
  readonly #stale: Input[] = [];

  /** `changed` has the keys of the inputs that steps have changed, and outlasts the delivery. */
  constructor(
    private readonly changed: Set<string>,
    private readonly readData: () => unknown,
  ) {}

  /** Notes a call of a step. Returns a function to call once the step's function has returned. */
  watch(step: string, args: readonly unknown[]): () => void {
    const inputs = [this.readData(), ...args].map((value, position) => {
      const fingerprint = fingerprintOf([value]);
      return { step, key: `${position} ${fingerprint} ${step}`, value, fingerprint };
    });
    this.#stale.push(...inputs.filter(({ key }) => this.changed.has(key)));
    return () => {
      for (const input of inputs) if (!isUnchanged(input)) this.changed.add(input.key);
    };
  }

  /** Returns why a strict step with these arguments is not replay-safe. Call it before `watch`. */
  complaint(step: string, args: readonly unknown[]): string | undefined {
    // A handler that repeats the change outside the step is safe.
    const stale = this.#stale.find((input) => args.includes(input.value) && isUnchanged(input));
    if (!stale) return undefined;
    const advice = "a replay skips that change, so return the new value instead";
    return `the strict step "${step}" takes an object that the step "${stale.step}" has changed; ${advice}`;
  }
}

function isUnchanged({ value, fingerprint }: Input): boolean {
  return fingerprintOf([value]) === fingerprint;
}
