// Finds and hashes the inputs of a call that no fingerprint covers: a receiver, captured variables and opaque objects.

import { UNREADABLE } from "./closures.js";
import { exactFingerprintOf, exactTextOf, isLong } from "./exact.js";
import { hashIn, isContext, isRecord, sha256, targetOf } from "./fingerprint.js";
import { changesItself, fieldsIn, isObject, isProxy, isScalar } from "./instances.js";
import type { OuterScopes } from "./outer-scopes.js";
import { assignsOrDeclares, sourceOf, takesFromThis } from "./source-words.js";

const DIGITS = 16;
/** Further variables of a call count as one that cannot be read. */
const VARIABLES_MAX = 32;
/** The name of the input that is the source of the step's own function. */
export const SOURCE = "fn";
/** Stands for the `this` of the arrow functions that take items from it. They may all have the same. */
const TAKEN_FROM_THIS = [].values();

/**
 * When every replay must have the same value, as for an argument. An array may be one that the step adds to, so it
 * counts only once a try has left it unchanged. An object that may be a client counts unless it outlasts the delivery.
 */
type Fixed = "always" | "ifUnchanged" | "ifLocal" | "ifUnchangedAndLocal" | "never";

/** The *subject* is the receiver or an opaque argument of a call without other arguments. */
type Role = "subject" | "own" | "ownIfLocal" | "other";

/** One hidden input of a strict call, as it was at the time of the call. */
export interface Variable {
  value: unknown;
  /** The same in every process. It covers only the strings and ids of an opaque object. */
  digest: string;
  isData: boolean;
  fixed: Fixed;
}

export type Hidden = Map<string, Variable>;

/** The exact fingerprint of a call, and what that leaves out, by name. */
export interface Identity {
  fingerprint: string;
  hidden: Hidden;
  /** All inputs by name: the hidden ones, the arguments, and the task's data if the call has the context. */
  values: Map<string, unknown>;
}

interface Pending {
  name: string;
  value: unknown;
  /** It is "other" if the call has the value only for the sake of a wrapper, a helper or a client. */
  role: Role;
}

export function identityOf(fn: (...args: never[]) => unknown, args: readonly unknown[], outer: OuterScopes): Identity {
  const { fingerprint, opaque } = exactFingerprintOf(args, targetOf(fn));
  const hasArguments = !!hashIn(fingerprint);
  const hidden: Hidden = new Map();
  const values = new Map(args.map((value, at) => [`argument ${at}`, value]));
  const opened = new Set<unknown>();
  const role = hasArguments ? "own" : "subject";
  const pending: Pending[] = opaque.map((value, at) => ({ name: `opaque ${at}`, value, role }));
  pending.push({ name: SOURCE, value: fn, role: "own" });
  // Iterating an array also visits the members that are added meanwhile.
  for (const input of pending) {
    const { name, value } = input;
    if (hidden.size === VARIABLES_MAX) {
      hidden.set(UNREADABLE, unreadable(fn));
      break;
    }
    if (typeof value !== "function" || isProxy(value)) {
      values.set(name, value);
      if (isProxy(value) || !isContext(value)) hidden.set(name, variableOf(input));
    } else if (name.endsWith(`.${UNREADABLE}`)) {
      hidden.set(name, unreadable(value));
      if (takesFromThis(sourceOf(value))) values.set(name, TAKEN_FROM_THIS);
    } else {
      hidden.set(name, { value, digest: digestOf(sourceOf(value)), isData: true, fixed: "never" });
      if (!opened.has(value)) pending.push(...partsOf(value, input, hasArguments, outer));
      opened.add(value);
    }
  }
  addData(values);
  return { fingerprint, hidden, values };
}

/** Returns the names of the inputs in which two calls differ. */
export function differing(a: Hidden, b: Hidden): string[] {
  return [...new Set([...a.keys(), ...b.keys()])].filter((name) => !isSame(a.get(name), b.get(name)));
}

function isSame(a: Variable | undefined, b: Variable | undefined): boolean {
  if (!a || !b) return false;
  // Other tasks may change a client that the calls share.
  if (a.value === b.value && (!a.isData || isInstance(a.value))) return true;
  return a.isData && b.isData && a.digest === b.digest;
}

function partsOf(fn: object, { name, role }: Pending, hasArguments: boolean, outer: OuterScopes): Pending[] {
  const captured = [...outer.localsOf(fn)];
  const source = sourceOf(fn);
  const isBound = source.endsWith("{ [native code] }");
  const isInHandler = outer.isInHandler(fn);
  const functions = captured.filter(([key, each]) => typeof each === "function" && key !== UNREADABLE);
  const isWrapper = !isBound && functions.length > 0 && (!isInHandler || functions.length === captured.length);
  const roleOf = (key: string, value: unknown): Role => {
    if (role === "other" || assignsOrDeclares(source, key)) return "other";
    if (isBound) return key === "receiver" && !hasArguments ? "subject" : "own";
    if (typeof value === "function") return isWrapper && !(isInHandler && hasArguments) ? "own" : "other";
    if (isInHandler) return "own";
    if (isWrapper) return "other";
    // A function from elsewhere may be a client's, whose variables depend on the process.
    return name === SOURCE && !hasArguments ? "own" : "ownIfLocal";
  };
  return captured.map(([key, value]) => ({ name: `${name}.${key}`, value, role: roleOf(key, value) }));
}

function addData(values: Map<string, unknown>): void {
  try {
    const context = [...values.values()].find((value) => !isProxy(value) && isContext(value)) as
      { data: unknown } | undefined;
    if (context) values.set("data", context.data);
  } catch {
    // The handler gets an error of its data itself, if it reads that.
  }
}

function unreadable(fn: unknown): Variable {
  return { value: fn, digest: "", isData: false, fixed: "never" };
}

function variableOf({ value, role }: Pending): Variable {
  const text = exactTextOf(value);
  const isData = text !== undefined;
  const fixed = role === "other" || !isData ? "never" : fixedOf(value);
  const digest = digestOf(text ?? outlineOf(value));
  if (role === "ownIfLocal" && fixed !== "never")
    return { value, digest, isData, fixed: fixed === "always" ? "ifLocal" : "ifUnchangedAndLocal" };
  return { value, digest, isData, fixed: fixed === "never" && role === "subject" ? "ifLocal" : fixed };
}

function isInstance(value: unknown): value is object {
  if (isProxy(value)) return false;
  const isCollection =
    Array.isArray(value) || value instanceof Set || value instanceof Map || ArrayBuffer.isView(value);
  return isObject(value) && !isCollection && !isRecord(value) && !isScalar(value);
}

function fixedOf(value: unknown): Fixed {
  if (isScalar(value) || isRecord(value)) return "always";
  if (!isInstance(value)) return "ifUnchanged";
  if (changesItself(value)) return "never";
  return fieldsIn(value).every(([, field]) => isScalar(field)) ? "always" : "ifUnchangedAndLocal";
}

/** Returns what may identify an opaque value. Its other numbers are more often counters. */
function outlineOf(value: unknown, depth = 0): string {
  if (!isObject(value) || isProxy(value) || ArrayBuffer.isView(value) || isLong(value)) return "";
  const isContainer = Array.isArray(value) || isRecord(value);
  const texts = fieldsIn(value).flatMap(([name, field]) => {
    const isId = typeof field === "string" || (isScalar(field) && (isContainer || /^[#_]?id$|Id$|_id$/.test(name)));
    if (isId) return [name, exactTextOf(field)];
    return isContainer && depth < 2 ? [name, outlineOf(field, depth + 1)] : [];
  });
  return JSON.stringify(texts);
}

function digestOf(text: string): string {
  return sha256(text).slice(0, DIGITS);
}
