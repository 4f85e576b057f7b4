// Hashes the arguments of a call, so that a replay can tell the uses of one name apart.

import { encode } from "../values/codec.js";

const DEPTH_MAX = 100;

/** Returns 16 hex digits that are the same in every process, or "" if no argument can be encoded. */
export function fingerprintOf(args: readonly unknown[]): string {
  return hashOf(textsOf(args));
}

/** For several children, appends a dot and a hash that ignores their order. */
export function fingerprintOfItems(items: readonly unknown[]): string {
  const texts = textsOf(items);
  return texts.length > 1 ? `${hashOf(texts)}.${hashOf(texts.toSorted())}` : hashOf(texts);
}

/** Whether two fingerprints are those of the same items in different orders. */
export function isReordered(a: string, b: string): boolean {
  const [, unordered] = a.split(".");
  return a !== b && unordered !== undefined && unordered === b.split(".")[1];
}

export function sha256(text: string): string {
  return process.getBuiltinModule("node:crypto").createHash("sha256").update(text).digest("hex");
}

function hashOf(texts: string[]): string {
  return texts.length ? sha256(`[${texts.join()}]`).slice(0, 16) : "";
}

function textsOf(args: readonly unknown[]): string[] {
  return args.flatMap((argument) => {
    try {
      const text = canonical(argument, 0);
      return text !== "null" || argument == null ? text : [];
    } catch {
      // It contains itself, or a getter has thrown.
      return [];
    }
  });
}

/** Returns compact JSON in which keys and the members of sets are sorted. */
function canonical(value: unknown, depth: number): string {
  if (typeof value === "string" || Number.isFinite(value)) return JSON.stringify(value);
  if (depth > DEPTH_MAX) throw new RangeError("the value may contain itself");
  const nested = (item: unknown) => canonical(item, depth + 1);
  if (Array.isArray(value)) return `[${Array.from(value, nested).join()}]`;
  if (value instanceof Set) return `[${Array.from(value, nested).sort().join()}]`;
  if (value instanceof Map) return canonicalObject([...value], nested);
  if (isRecord(value)) return canonicalObject(Object.entries(value), nested);
  try {
    // Within an array, bytes are encoded as text too.
    return encode([value]).text?.slice(1, -1) ?? "null";
  } catch {
    // It is a connection, a stream or the like.
    return "null";
  }
}

function canonicalObject(entries: [unknown, unknown][], textOf: (item: unknown) => string): string {
  const members = entries
    .filter(([, item]) => item !== undefined)
    .map(([key, item]) => ({ key: typeof key === "string" ? key : textOf(key), text: textOf(item) }))
    .sort((a, b) => (a.key < b.key ? -1 : 1));
  return `{${members.map(({ key, text }) => `${JSON.stringify(key)}:${text}`).join()}}`;
}

function isRecord(value: unknown): value is object {
  return !!value && Object.getPrototypeOf(value) === Object.prototype && !Object.hasOwn(value, "toJSON");
}
