// One durable call of a handler, from its beginning until it returns or is cancelled.

import type { RacingCall } from "./contest.js";

/** An internal error that aborts a durable call and leaves its promise pending forever. Handlers never see it. */
export class Abandoned extends Error {}

export interface Call extends RacingCall {
  mark: number;
  fingerprint: string;
  /** Returns the fingerprint to use instead, once the step log has been read. */
  chooseFingerprint?: ((call: Call) => string) | undefined;
  /** Frees the call's numbered name, such as `fetch#2`, for the next call with that name. */
  release?: () => void;
  /** This call's number among the durable calls of its delivery, in start order and counted from 1. */
  readonly sequence: number;
  /** How many of the handler's durable calls had already returned when this call began. */
  readonly returnsBefore: number;
  /** The error that cancels this call, set once it has lost a race against other durable calls. */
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
