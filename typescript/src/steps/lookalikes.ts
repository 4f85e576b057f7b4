// Detects strict steps that have the same name and fingerprint, but are different calls. It does no I/O.
//
// A fingerprint leaves out what a function has bound or captured, and the private fields of an instance. If two calls
// differ only in those, a replay in another order would give one the result of the other, and run that one again.

import { isContext, isRecord } from "./fingerprint.js";
import type { PathCall } from "./path.js";

export const REFUSAL =
  "it is strict, and differs from an earlier call of this name only in an object or a captured variable, which a " +
  "replay cannot compare; pass an id in `args`, or put one in the name";

export class Lookalikes {
  readonly #first = new Map<string, { numbered: string; hidden: unknown[] }>();
  readonly #ambiguous = new Set<string>();

  /** Notes a strict call, and returns whether a replay could confuse it with an earlier one. */
  add(name: string, call: PathCall, hidden: unknown[]): boolean {
    const key = `${call.fingerprint} ${name}`;
    const first = this.#first.get(key) ?? { numbered: call.name, hidden };
    this.#first.set(key, first);
    const isSame = first.hidden.length === hidden.length && first.hidden.every((value, at) => value === hidden[at]);
    if (first.numbered !== call.name && !isSame) this.#ambiguous.add(key);
    return this.#ambiguous.has(key);
  }
}

/** Returns the functions, symbols and instances in these values, whose fingerprint may not show all of their state. */
export function hiddenIn(values: readonly unknown[]): unknown[] {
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
