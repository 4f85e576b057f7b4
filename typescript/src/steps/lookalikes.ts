// Detects *lookalikes*: strict steps that have the same name and fingerprint, but are different calls. It does no I/O.
//
// A fingerprint leaves out what a function has bound or captured, opaque objects, and private fields. If two calls
// differ only in those, a replay in another order would give one the result of the other, and run that one again.

import { exactFingerprintOf } from "./exact.js";
import { isContext, isRecord, targetOf } from "./fingerprint.js";
import type { EarlierUse } from "./strict.js";

/** The exact fingerprint of a call, and what that leaves out. */
export interface Identity {
  fingerprint: string;
  hidden: unknown[];
}

/** A call whose key was used before it began. */
export interface Replayed extends EarlierUse {
  numbered: string;
}

/** The strict calls of one delivery that have the same name and fingerprint. */
export class Lookalikes {
  /** Whether they are different calls. */
  doVary = false;
  readonly #unchecked: Replayed[] = [];
  /** The calls that were recorded as ordinary steps. Their order matters only once a new call would run. */
  readonly #ordinary: Replayed[] = [];

  constructor(private readonly first: Identity) {}

  /**
   * Notes a call. Returns the calls, also earlier ones, that now rely on having kept their order. `expectsOthers` says
   * that the source shows lookalikes to come.
   */
  add(numbered: string, identity: Identity, earlier: EarlierUse | undefined, expectsOthers: boolean): Replayed[] {
    this.doVary ||= !!earlier?.didVary || differ(this.first, identity);
    if (earlier) (earlier.isStrict ? this.#unchecked : this.#ordinary).push({ ...earlier, numbered });
    if (!this.doVary) return expectsOthers ? this.#unchecked.splice(0) : [];
    return [...this.#unchecked.splice(0), ...(earlier ? [] : this.#ordinary.splice(0))];
  }
}

export function identityOf(fn: (...args: never[]) => unknown, args: readonly unknown[]): Identity {
  const { fingerprint, opaque } = exactFingerprintOf(args, targetOf(fn));
  return { fingerprint, hidden: hiddenIn([fn, ...opaque]) };
}

function differ(a: Identity, b: Identity): boolean {
  return a.hidden.length !== b.hidden.length || a.hidden.some((value, at) => value !== b.hidden[at]);
}

/** Returns the functions, symbols and instances in these values, whose fingerprint may not show all of their state. */
function hiddenIn(values: readonly unknown[]): unknown[] {
  const hidden: unknown[] = [];
  // Iterating a set also visits the members that are added meanwhile.
  const found = new Set(values);
  for (const value of found) {
    const members = membersOf(value);
    if (!members) hidden.push(value);
    for (const member of members ?? []) found.add(member);
  }
  return hidden;
}

function membersOf(value: unknown): unknown[] | undefined {
  if (typeof value === "function" || typeof value === "symbol") return undefined;
  if (typeof value !== "object" || !value || isContext(value)) return [];
  if (value instanceof Date || value instanceof URL || ArrayBuffer.isView(value)) return [];
  if (Array.isArray(value) || value instanceof Set) return [...(value as Iterable<unknown>)];
  if (value instanceof Map) return [...(value as Map<unknown, unknown>)].flat();
  if (!isRecord(value)) return undefined;
  // A getter is not called, because it may throw.
  return Object.values(Object.getOwnPropertyDescriptors(value)).map((field): unknown => field.value);
}
