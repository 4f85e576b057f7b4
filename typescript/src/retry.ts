// The error with which a handler asks for a later attempt.

import { DanubeError } from "./errors.js";
import { shortened } from "./values/codec.js";
import { type Duration, expiryMs, millis } from "./values/duration.js";
import { checkNames, type Optional } from "./values/options.js";

/**
 * The longest retry delay. A `Retry-After` header may ask for any delay, and the broker refuses one that is too long.
 */
const LONGEST_MS = 365 * 86_400_000;
const HTTP_DATE = /^[A-Z][a-z]{2,8},? .*\d\d:\d\d:\d\d/;

export type RetryOptions = Optional<{
  /** A duration, a date, or the text of a `Retry-After` header. With anything else, the queue's backoff applies. */
  delay: Duration | Date | null;
  cause: unknown;
}>;

/** Thrown by a handler to fail its attempt, and to have the next one wait for `delay` in place of the backoff. */
export class Retry extends DanubeError {
  override name = "Retry";
  /** The delay before the next attempt, in seconds. Undefined if the queue's backoff applies. */
  readonly delay: number | undefined;

  constructor(options?: RetryOptions);
  constructor(message: string, options?: RetryOptions);
  constructor(first: string | RetryOptions = {}, second: RetryOptions = {}) {
    const [message, options] = typeof first === "string" ? [first, second] : ["", first];
    checkNames(options, ["delay", "cause"]);
    const delayMs = options.delay == null ? undefined : delayMsOf(options.delay);
    const delay = delayMs === undefined ? undefined : Math.min(delayMs, LONGEST_MS) / 1000;
    const fallback = delay === undefined ? "try again later" : `try again in ${delay} s`;
    const ignored =
      options.delay && delay === undefined ? ` (ignored the delay "${shortened(options.delay, 100)}")` : "";
    super((message || fallback) + ignored, "cause" in options ? { cause: options.cause } : undefined);
    this.delay = delay;
  }
}

function delayMsOf(delay: Duration | Date): number | undefined {
  if (typeof delay === "string" && HTTP_DATE.test(delay.trim())) {
    // One of the three HTTP date formats has no time zone, and `Date` would take it for local time.
    return delayMsOf(new Date(/GMT|UTC|[+-]\d{4}\s*$/.test(delay) ? delay : `${delay} GMT`));
  }
  try {
    if (!(delay instanceof Date)) return millis(delay);
  } catch {
    // The text is not a duration, so try it as a point in time.
  }
  try {
    return Math.max(0, expiryMs(delay) - Date.now());
  } catch {
    return undefined;
  }
}
