// Hashes the parts of a strict call's inputs one by one, to find what a try has changed.

import { countOf, exactTextOf, isLong } from "./exact.js";
import { isContext, sha256 } from "./fingerprint.js";
import { fieldsIn, isObject, isProxy } from "./instances.js";

/** The digest of an iterator. Its position cannot be read, so every call is assumed to take from it. */
export const ITERATOR = "iterator";

const DIGITS = 12;
const DEPTH_MAX = 3;
const PARTS_MAX = 256;
/** A longer array counts only as a whole. */
const OPENED_LEN_MAX = 8;

/** An input, or a value within it. */
export interface Part {
  inputName: string;
  inputValue: unknown;
  value: unknown;
  digest: string;
  /** The number of items in a collection that is data. */
  size: number;
}

/** The parts by their paths. */
export type State = Map<string, Part>;

export function stateOf(inputs: ReadonlyMap<string, unknown>): State {
  const state: State = new Map();
  const pending = [...inputs].map(([inputName, value]) => ({ inputName, path: inputName, value, depth: 0 }));
  // Iterating an array also visits the members that are added meanwhile.
  for (const { inputName, path, value, depth } of pending) {
    if (typeof value === "function" || isProxy(value) || isContext(value)) continue;
    const text = exactTextOf(value);
    const count = countOf(value);
    const found = digestAndSize(value, text, count);
    if (found) state.set(path, { inputName, inputValue: inputs.get(inputName), value, ...found });
    // Deeper within a client lie its pools and caches, which other tasks change.
    if (depth === DEPTH_MAX || (depth && text === undefined && count === undefined)) continue;
    for (const [key, member] of membersOf(value).slice(0, Math.max(0, PARTS_MAX - pending.length)))
      pending.push({ inputName, path: `${path}.${key}`, value: member, depth: depth + 1 });
  }
  return state;
}

/** Returns whether a value is data, or else a collection or a plain object with opaque members. */
export function isMostlyData(value: unknown): boolean {
  return !isProxy(value) && (countOf(value) !== undefined || exactTextOf(value) !== undefined);
}

export function shortDigest(text: string): string {
  return sha256(text).slice(0, DIGITS);
}

function digestAndSize(value: unknown, text?: string, count?: number): Pick<Part, "digest" | "size"> | undefined {
  if (text !== undefined) return { digest: shortDigest(text), size: count ?? 0 };
  if (count !== undefined) return { digest: shortDigest(`${count} objects`), size: 0 };
  const isIterator = /(?:Iterator|Generator|Iterator Helper)\]$/.test(Object.prototype.toString.call(value));
  return isIterator ? { digest: ITERATOR, size: 1 } : undefined;
}

function membersOf(value: unknown): [string, unknown][] {
  if (!isObject(value) || ArrayBuffer.isView(value) || isLong(value)) return [];
  if (value instanceof Map) return [...(value as Map<unknown, unknown>)].flatMap(withNamedKey);
  if (Array.isArray(value)) return value.length <= OPENED_LEN_MAX ? Object.entries(value) : [];
  return fieldsIn(value);
}

function withNamedKey([key, member]: [unknown, unknown]): [string, unknown][] {
  return typeof key === "string" || typeof key === "number" ? [[String(key), member]] : [];
}
