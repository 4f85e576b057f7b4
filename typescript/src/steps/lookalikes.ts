// Detects *lookalikes*: strict steps that have the same name and fingerprint, but are different calls. It does no I/O.
//
// A fingerprint leaves out what a function has bound or captured, opaque objects, and private fields. If two calls
// differ only in those, a replay in another order would give one the result of the other, and run that one again.

import { exactFingerprintOf } from "./exact.js";
import { hasOtherTarget, isContext, isRecord, targetOf } from "./fingerprint.js";

/** The exact fingerprint of a call, and what that leaves out. */
export interface Identity {
  fingerprint: string;
  hidden: unknown[];
}

/** How a strict call compares with the earlier ones of its name. */
export interface Likeness {
  /** The numbered name of the latest of them, or an empty string. */
  previous: string;
  /** Whether that call has the same target but other hidden inputs, so that equal arguments would make a lookalike. */
  hasOtherInputs: boolean;
  isLookalike: boolean;
}

interface Seen extends Identity {
  numbered: string;
}

export class Lookalikes {
  readonly #first = new Map<string, Seen>();
  readonly #latest = new Map<string, Seen>();
  readonly #ambiguous = new Set<string>();

  /** Notes a strict call. */
  add(name: string, numbered: string, identity: Identity): Likeness {
    const key = `${identity.fingerprint} ${name}`;
    const call = { ...identity, numbered };
    const first = this.#first.get(key) ?? call;
    this.#first.set(key, first);
    if (differ(first, call)) this.#ambiguous.add(key);
    const latest = this.#latest.get(name);
    this.#latest.set(name, call);
    return {
      previous: latest?.numbered ?? "",
      hasOtherInputs: !!latest && !hasOtherTarget(latest.fingerprint, call.fingerprint) && differ(latest, call),
      isLookalike: this.#ambiguous.has(key),
    };
  }
}

export function identityOf(fn: (...args: never[]) => unknown, args: readonly unknown[]): Identity {
  const { fingerprint, opaque } = exactFingerprintOf(args, targetOf(fn));
  return { fingerprint, hidden: hiddenIn([fn, ...opaque]) };
}

function differ(a: Seen, b: Seen): boolean {
  const isSame = a.hidden.length === b.hidden.length && a.hidden.every((value, at) => value === b.hidden[at]);
  return a.numbered !== b.numbered && !isSame;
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
