// The options that workers and subscriptions share: the subscription's type and start, and key filters.

import { type Time, unixMs } from "./duration.js";
import { checkWhole, choice, type Optional } from "./options.js";

const TYPES = ["shared", "exclusive", "failover", "key_shared", "keep"] as const;

/**
 * The type of a new subscription. One of another type refuses the consumer. `keep` accepts any, and creates a shared
 * one.
 */
export type SubscriptionType = (typeof TYPES)[number];

/** The type that a subscription has. */
export type StoredType = Exclude<SubscriptionType, "keep">;

type Given = Optional<{ type: SubscriptionType; start: number | Time; keyFilters: readonly string[] }>;

/** The options as the HTTP API spells them. */
export type Subscribing = Optional<{ type: SubscriptionType; position: string; key_filters: string[] }>;

/** Checks the options, and converts them. */
export function subscribingOf({ type, start, keyFilters }: Given): Subscribing {
  const parsed = type == null ? undefined : typeOf(type);
  return {
    type: parsed,
    position: start === undefined ? undefined : positionOf(start),
    key_filters: keyFilters === undefined ? undefined : filtersOf(keyFilters, parsed),
  };
}

function typeOf(given: string): SubscriptionType {
  const name = choice(given).replace("keyshared", "key_shared");
  const type = TYPES.find((each) => each === name);
  if (!type) throw new RangeError(`"${name}" is not shared, exclusive, failover, key_shared or keep`);
  return type;
}

function positionOf(start: number | Time): string {
  if (typeof start === "number") checkWhole("start", start, 0, Number.MAX_SAFE_INTEGER);
  else if (typeof start !== "string" || !/^(earliest|latest)$/i.test(start))
    return `time:${new Date(unixMs(start)).toISOString()}`;
  return typeof start === "number" ? `offset:${start}` : choice(start);
}

function filtersOf(given: unknown, type: SubscriptionType | undefined): string[] | undefined {
  if (!Array.isArray(given) || !given.every((filter) => typeof filter === "string"))
    throw new TypeError('`keyFilters` is an array of patterns, such as ["eu-*"]');
  if (!given.length) return undefined;
  if (type !== "key_shared") throw new RangeError('`keyFilters` needs the type "key_shared"');
  return [...given];
}
