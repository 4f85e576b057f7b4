// Decides whether a step that has failed is tried again, and when.

import type { Failure } from "../transport/wire.js";
import { type Duration, millis } from "../values/duration.js";
import { checkWhole, type Optional } from "../values/options.js";

const DEFAULT_RETRIES = 5;
const DEFAULT_BACKOFF_MS = 1_000;
/**
 * As in a queue, the backoff doubles up to this time or `BACKOFF_FACTOR_MAX` times its initial value, whichever is
 * longer.
 */
const BACKOFF_MS_MAX = 60_000;
const BACKOFF_FACTOR_MAX = 16;

export type TryOptions = Optional<{ retries: number; backoff: Duration; timeout: Duration }>;

export interface TryPolicy {
  retries: number;
  backoffMs: number;
  timeoutMs: number;
}

export function checkTryOptions({ retries, backoff, timeout }: TryOptions): void {
  checkWhole("retries", retries ?? 0, 0, 2 ** 32 - 1);
  const isZero = backoff !== undefined && !millis(backoff) && !(Number(backoff) < 0);
  if (!isZero) checkPositive("backoff", backoff);
  checkPositive("timeout", timeout);
}

export function checkPositive(name: string, duration: Duration | undefined): void {
  if (duration !== undefined && !millis(duration))
    throw new RangeError(`${name} is ${duration}; give a positive duration, or leave it out`);
}

/**
 * Returns a step's retry policy, or undefined for a plain worker's step without options, whose exceptions reach the
 * handler.
 */
export function policyOf(step: TryOptions, workflow: TryOptions | undefined): TryPolicy | undefined {
  const { retries = workflow?.retries, backoff = workflow?.backoff, timeout = workflow?.timeout } = step;
  if (!workflow && (retries ?? backoff ?? timeout) === undefined) return undefined;
  return {
    retries: retries ?? DEFAULT_RETRIES,
    backoffMs: backoff === undefined ? DEFAULT_BACKOFF_MS : millis(backoff),
    timeoutMs: timeout === undefined ? Infinity : millis(timeout),
  };
}

/** Returns the delay after the failure of try `number`, which counts from 1, or nothing if the step has failed for good. */
export function backoffAfter({ retries, backoffMs }: TryPolicy, number: number, failure: Failure): number | undefined {
  if (failure.permanent || number > retries) return undefined;
  if (failure.delayMs) return failure.delayMs;
  const doubled = backoffMs * 2 ** Math.min(number - 1, 32);
  return Math.min(doubled, Math.max(BACKOFF_MS_MAX, BACKOFF_FACTOR_MAX * backoffMs));
}
