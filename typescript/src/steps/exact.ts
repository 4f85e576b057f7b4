// Computes the *exact* fingerprint of a strict step, which covers all data in its arguments. It does no I/O.
//
// An instance of an unknown class is data if all its fields are. Otherwise it is *opaque*, like a client with a socket
// or a function, and is left out whole. JSON values have the same text as in the Python package.

import { canonicalObject, fingerprintOfTexts, isContext, isRecord, sha256 } from "./fingerprint.js";

const DEPTH_MAX = 100;

export interface Exact {
  fingerprint: string;
  /** The objects that the fingerprint leaves out, in whole or in part. */
  opaque: unknown[];
}

export function exactFingerprintOf(args: readonly unknown[], target: string): Exact {
  const writer = new Writer();
  const texts = args.flatMap((argument) => writer.argument(argument) ?? []);
  return { fingerprint: fingerprintOfTexts(texts, target), opaque: writer.opaque };
}

/** Returns the text of a value that is data throughout. */
export function exactTextOf(value: unknown): string | undefined {
  const writer = new Writer();
  const text = writer.argument(value);
  return writer.opaque.length ? undefined : text;
}

class Writer {
  readonly opaque: unknown[] = [];

  argument(value: unknown): string | undefined {
    try {
      const text = this.#text(value, 0, false);
      return text !== "null" || value == null ? text : undefined;
    } catch {
      // The argument contains itself, or a getter has thrown.
      this.opaque.push(value);
      return undefined;
    }
  }

  /** `isField` says whether the value lies within an instance of an unknown class. */
  #text(value: unknown, depth: number, isField: boolean): string {
    if (value == null || isContext(value)) return "null";
    if (typeof value === "string" || typeof value === "boolean") return JSON.stringify(value);
    if (typeof value === "bigint") return String(value);
    if (typeof value === "number") return String(Number.isInteger(value) ? BigInt(value) : value);
    if (depth > DEPTH_MAX) throw new RangeError("the value may contain itself");
    const nested = (item: unknown) => this.#text(item, depth + 1, isField);
    if (value instanceof Uint8Array) return nested(sha256(value));
    if (value instanceof ArrayBuffer) return nested(new Uint8Array(value));
    if (Array.isArray(value) || isTypedArray(value)) return `[${Array.from(value, nested).join()}]`;
    if (value instanceof Set) return `[${Array.from(value, nested).sort().join()}]`;
    if (value instanceof Map) return canonicalObject([...value], nested);
    if (isRecord(value) || !Object.getPrototypeOf(value)) return canonicalObject(Object.entries(value), nested);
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
    const fields = Object.entries(value);
    // An object such as a promise keeps its state outside its fields.
    if (!fields.length || Symbol.toStringTag in value) throw new TypeError("the fields do not show the object's state");
    if (hasPrivateFields(value)) this.opaque.push(value);
    return canonicalObject(fields, nested);
  }
}

function isTypedArray(value: unknown): value is Iterable<unknown> {
  return ArrayBuffer.isView(value) && Symbol.iterator in value;
}

/** Only the source of a class shows its private fields. */
export function hasPrivateFields(instance: object): boolean {
  for (let kind: unknown = instance.constructor; typeof kind === "function"; kind = Object.getPrototypeOf(kind)) {
    if (Function.prototype.toString.call(kind).includes(".#")) return true;
  }
  return false;
}
