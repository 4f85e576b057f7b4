// One durable call of a handler, from its beginning until it returns or is cancelled.

import type { RacingCall } from "./contest.js";

/** Ends the work of a call whose promise is never to be settled. No handler sees it. */
export class Abandoned extends Error {}

export interface Call extends RacingCall {
  mark: number;
  /** Frees the call's numbered name, such as `fetch#2`, for the next call with that name. */
  release?: () => void;
  /** Counts the calls of a delivery in the order of their beginning, from 1. */
  readonly sequence: number;
  /** How many calls had returned when this one began. */
  readonly returnsBefore: number;
  /** Set once the call has lost a race. */
  cancellation?: Error;
  cancelledAt?: number;
  /** Ends the call's current wait. */
  interrupt?: (error: Error) => void;
}

export function throwIfCancelled({ cancellation }: Call): void {
  if (cancellation) throw cancellation;
}

export function never(): Promise<never> {
  return new Promise(() => undefined);
}
