// Computes the *exact* fingerprint of a strict step, which covers all data in its arguments. It does no I/O.
//
// An instance of an unknown class is data if all its fields are. Otherwise it is *opaque*, like a client with a socket
// or a function, and is left out whole. JSON values have the same text as in the Python package.

import { canonicalObject, fingerprintOfTexts, isContext, isRecord, sha256 } from "./fingerprint.js";
import { fieldsIn, hasPrivateFields, isProxy } from "./instances.js";

const DEPTH_MAX = 100;
/** The references from within a value to what contains it, such as those of its lines to an order. */
const CYCLES_MAX = 10_000;
const SHORT_LEN_MAX = 64;
/** A longer hidden collection counts only by its length. */
const HASHED_LEN_MAX = 10_000;

/** A hidden input is read without running its getters and proxies, and with its private fields. */
type Subject = "arguments" | "hidden" | "longCollection";

/** The digest of each long collection that is data, and the items for which it is valid. */
const longDigests = new WeakMap<object, { items: unknown[]; digest: string | undefined }>();

export interface Exact {
  fingerprint: string;
  /** The objects that the fingerprint leaves out, in whole or in part. */
  opaque: unknown[];
}

export function exactFingerprintOf(args: readonly unknown[], target: string): Exact {
  const writer = new Writer("arguments");
  const texts = args.flatMap((argument) => writer.argument(argument) ?? []);
  return { fingerprint: fingerprintOfTexts(texts, target), opaque: writer.opaque };
}

/**
 * Returns the text of a hidden input that is data throughout. A long collection is hashed again only if it has other
 * items. A change within one of those can go unnoticed.
 */
export function exactTextOf(value: unknown, subject: Subject = "hidden"): string | undefined {
  const writer = new Writer(subject);
  const text = writer.argument(value);
  return writer.opaque.length ? undefined : text;
}

/** Returns the number of items of a collection. */
export function countOf(value: unknown): number | undefined {
  if (Array.isArray(value)) return value.length;
  if (value instanceof Set || value instanceof Map) return value.size;
  return isRecord(value) ? Object.keys(value).length : undefined;
}

export function isLong(value: unknown): boolean {
  return (countOf(value) ?? 0) > SHORT_LEN_MAX;
}

function digestOfLong(collection: object): string | undefined {
  const count = countOf(collection) ?? 0;
  if (count > HASHED_LEN_MAX) return `${count} items`;
  const isList = Array.isArray(collection) || collection instanceof Set;
  const pairs = () => (collection instanceof Map ? [...(collection as Map<unknown, unknown>)] : fieldsIn(collection));
  const items = isList ? [...(collection as Iterable<unknown>)] : pairs().flat();
  const known = longDigests.get(collection);
  if (known?.items.length === items.length && known.items.every((item, at) => item === items[at])) return known.digest;
  const text = exactTextOf(collection, "longCollection");
  const digest = text && sha256(text);
  longDigests.set(collection, { items, digest });
  return digest;
}

class Writer {
  readonly opaque: unknown[] = [];
  /** The depth of each value that is being written. */
  readonly #ancestors = new Map<unknown, number>();
  #cycles = 0;

  constructor(private readonly subject: Subject) {}

  argument(value: unknown): string | undefined {
    try {
      const text = this.#text(value, 0, false);
      return text !== "null" || value == null ? text : undefined;
    } catch {
      // The argument is too tangled, or a getter has thrown.
      this.opaque.push(value);
      return undefined;
    }
  }

  /** `isField` says whether the value lies within an instance of an unknown class. */
  #text(value: unknown, depth: number, isField: boolean): string {
    if (this.subject !== "arguments" && isProxy(value)) throw new TypeError("a look into a proxy would run its code");
    if (value == null || isContext(value)) return "null";
    if (typeof value === "string" || typeof value === "boolean") return JSON.stringify(value);
    if (typeof value === "bigint") return String(value);
    if (typeof value === "number") return String(Number.isInteger(value) ? BigInt(value) : value);
    if (depth > DEPTH_MAX || this.#cycles > CYCLES_MAX) throw new RangeError("the value is too tangled");
    if (this.#ancestors.has(value)) {
      this.#cycles++;
      return `^${this.#ancestors.get(value)}`;
    }
    if (this.subject === "hidden" && isLong(value)) {
      const digest = digestOfLong(value);
      if (!digest) throw new TypeError("the collection is no data");
      return digest;
    }
    this.#ancestors.set(value, depth);
    try {
      return this.#composite(value, depth, isField);
    } finally {
      this.#ancestors.delete(value);
    }
  }

  #composite(value: unknown, depth: number, isField: boolean): string {
    const nested = (item: unknown) => this.#text(item, depth + 1, isField);
    if (value instanceof Uint8Array) return nested(sha256(value));
    if (value instanceof ArrayBuffer) return nested(new Uint8Array(value));
    if (Array.isArray(value) || isTypedArray(value)) return `[${Array.from(value, nested).join()}]`;
    if (value instanceof Set) return `[${Array.from(value, nested).sort().join()}]`;
    if (value instanceof Map) return canonicalObject([...value], nested);
    if (isRecord(value) || !Object.getPrototypeOf(value))
      return canonicalObject(this.#fieldsOf(value as object), nested);
    try {
      return this.#instance(value, depth);
    } catch (error) {
      if (isField) throw error;
      this.opaque.push(value);
      return "null";
    }
  }

  /** Throws if the value is opaque. */
  #instance(value: unknown, depth: number): string {
    if (typeof value !== "object" || !value) throw new TypeError("a function or a symbol is no data");
    const nested = (item: unknown) => this.#text(item, depth + 1, true);
    if ("toJSON" in value && typeof value.toJSON === "function") return nested((value.toJSON as () => unknown)());
    const fields = Symbol.toStringTag in value ? [] : this.#fieldsOf(value);
    // An object such as a promise keeps its state outside its fields.
    if (!fields.length) throw new TypeError("the fields do not show the object's state");
    if (hasPrivateFields(value) && !fields.some(([name]) => name.startsWith("#"))) this.opaque.push(value);
    return canonicalObject(fields, nested);
  }

  #fieldsOf(value: object): [string, unknown][] {
    return this.subject === "arguments" ? Object.entries(value) : fieldsIn(value);
  }
}

function isTypedArray(value: unknown): value is Iterable<unknown> {
  return ArrayBuffer.isView(value) && Symbol.iterator in value;
}
