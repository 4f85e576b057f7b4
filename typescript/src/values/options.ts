// Checks options, and converts those of a task to the attributes that any client could set.

import { aheadMs, type Duration, expiryMs, lifetimeMs, millis, storedRate, type Time, unixMs } from "./duration.js";
import { schemaChoiceOf, type SchemaOptions, type SchemaVersion } from "./schema-options.js";

export const PREFIX = "x-danube-";
/** The broker replaces each of these durations by a time of its own clock. */
export const DELAY = `${PREFIX}delay-ms`;
export const EXPIRES_IN = `${PREFIX}expires-in-ms`;

export type Attributes = Record<string, string>;
/** Like `Partial`, but a property may also be given as `undefined`. */
export type Optional<T> = { [Name in keyof T]?: T[Name] | undefined };

/** How the queue treats a task. */
export type Options = Optional<{
  /** The fairness key. Keys take turns, and `weight`, `concurrency` and `rate` apply to the key. */
  key: string;
  weight: number;
  concurrency: number;
  /** Cost units that may start, such as "10/s" or "1/5m". */
  rate: string;
  cost: number;
  priority: "urgent" | "high" | "normal" | "bulk";
  delay: Duration;
  at: Time;
  /** A duration from now, or a time. A task that has not started by then is discarded. */
  expires: Duration | Time;
  /** Tasks with the same value are duplicates. */
  dedup: string;
  keep: "first" | "latest" | "once_more";
  dedupWindow: Duration;
  /** The tree with which the task is cancelled. */
  root: string;
  attributes: Attributes;
  /** The subject that the data follows. The default is the topic's. */
  schema: string;
  /** The version of that subject, or a minimum such as ">=2". The default is the latest. */
  schemaVersion: SchemaVersion;
}>;

export type SubmitOptions = Options &
  Optional<{
    /** While a task with this name is unfinished or kept, a submit starts nothing, and returns that task's id. */
    taskName: string;
    /** Replaces a finished task that still has the name. */
    restart: boolean;
  }>;

/**
 * The internal option that holds the attributes which a child task inherits from its workflow. The child's own
 * attributes override them, and an inherited fairness key does not choose the partition.
 */
export const INHERITED = Symbol("inherited attributes");
export type ChildOptions = Options & SchemaOptions & { [INHERITED]?: Attributes };

const CONVERSIONS: Record<string, [attribute: string, convert: (value: never) => string | number]> = {
  key: ["fairness-key", String],
  weight: ["fairness-weight", String],
  concurrency: ["concurrency", String],
  rate: ["rate", (rate: unknown) => storedRate(String(rate))],
  cost: ["compute-cost-units", String],
  priority: ["priority", choice],
  delay: ["deliver-at-ms", (delay: Duration) => Date.now() + millis(delay)],
  at: ["deliver-at-ms", unixMs],
  expires: ["expires-at-ms", expiryMs],
  dedup: ["dedup-key", String],
  keep: ["dedup-keep", choice],
  dedupWindow: ["dedup-window-ms", millis],
  root: ["root-msg-id", String],
};
export const OPTION_NAMES = [...Object.keys(CONVERSIONS), "attributes", "schema", "schemaVersion"];

export function choice(value: unknown): string {
  return String(value).trim().toLowerCase().replace(/[- ]/g, "_");
}

/** Throws for a misspelt option, which plain JavaScript would ignore. */
export function checkNames(options: unknown, names: readonly string[]): void {
  if (typeof options !== "object" || !options) throw new TypeError(`options are an object with ${names.join(", ")}`);
  const unknown = Object.keys(options).find((name) => !names.includes(name));
  if (unknown !== undefined) throw new TypeError(`\`${unknown}\` is not an option; there are ${names.join(", ")}`);
}

export function checkWhole(name: string, value: number, min: number, max: number): void {
  if (!Number.isInteger(value) || value < min || value > max) {
    throw new RangeError(`${name} is ${value}; it must be a whole number from ${min} to ${max}`);
  }
}

/** Throws for anything but Unicode text, for which the broker would refuse a whole batch. */
export function checkText(name: string, value: unknown): void {
  if (typeof value !== "string" || !value.isWellFormed()) throw new TypeError(`${name} must be well-formed text`);
}

/** Rejects unknown options, and also `taskName`, which only `submit` accepts. */
export function checkUnnamed(options: Options): void {
  if ("taskName" in (Object(options) as object)) throw new TypeError("only `submit` takes a `taskName`");
  checkNames(options, OPTION_NAMES);
}

export function attributesOf(options: Options): Attributes {
  checkUnnamed(options);
  schemaChoiceOf(options);
  const attributes = { ...options.attributes };
  for (const [option, value] of Object.entries<unknown>(options)) {
    const [name, convert] = CONVERSIONS[option] ?? [];
    if (name && convert && value != null) attributes[PREFIX + name] = String(convert(value as never));
  }
  if (options.delay != null && options.at == null) attributes[DELAY] = String(millis(options.delay));
  const ahead = options.delay == null ? aheadMs(options.at) : undefined;
  if (ahead !== undefined) attributes[DELAY] = String(ahead);
  const lifetime = options.expires == null ? undefined : lifetimeMs(options.expires);
  if (lifetime !== undefined) attributes[EXPIRES_IN] = String(lifetime);
  for (const [name, value] of Object.entries(attributes)) {
    checkText("the name of an attribute", name);
    checkText(`attribute \`${name}\``, value);
  }
  return attributes;
}
