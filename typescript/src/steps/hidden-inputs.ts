// Finds and hashes the inputs of a call that no fingerprint covers: a receiver, captured variables and opaque objects.

import { assigns, type OuterScopes, sourceOf, UNREADABLE } from "./closures.js";
import { exactFingerprintOf, exactTextOf } from "./exact.js";
import { hashIn, isContext, isRecord, sha256, targetOf } from "./fingerprint.js";
import { changesItself, fieldsIn, isObject, isProxy, isScalar } from "./instances.js";

type AnyFunction = (...args: never[]) => unknown;

const DIGITS = 16;
/** Further variables of a call count as one that cannot be read. */
const VARIABLES_MAX = 32;
/** The name of the input that is the source of the step's own function. */
export const SOURCE = "fn";

/**
 * When every replay must have the same value, as for an argument. An array may be one that the step adds to, so it
 * counts only once a try has left it unchanged.
 */
type Fixed = "always" | "ifUnchanged" | "never";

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
  /** Whether the call has it for its own sake, and not for that of a wrapper or a client. */
  isOwn: boolean;
}

export function identityOf(fn: AnyFunction, args: readonly unknown[], outer: OuterScopes): Identity {
  const { fingerprint, opaque } = exactFingerprintOf(args, targetOf(fn));
  const hasArguments = !!hashIn(fingerprint);
  const hidden: Hidden = new Map();
  const values = new Map(args.map((value, at) => [`argument ${at}`, value]));
  const opened = new Set<unknown>();
  const pending: Pending[] = opaque.map((value, at) => ({ name: `opaque ${at}`, value, isOwn: true }));
  pending.push({ name: SOURCE, value: fn, isOwn: true });
  // Iterating an array also visits the members that are added meanwhile.
  for (const { name, value, isOwn } of pending) {
    if (hidden.size === VARIABLES_MAX) {
      hidden.set(UNREADABLE, unreadable(fn));
      break;
    }
    if (name.endsWith(`.${UNREADABLE}`)) {
      hidden.set(name, unreadable(value));
    } else if (typeof value === "function") {
      hidden.set(name, { value, digest: digestOf(sourceOf(value)), isData: true, fixed: "never" });
      if (!opened.has(value)) pending.push(...partsOf({ name, value, isOwn }, hasArguments, outer));
      opened.add(value);
    } else {
      values.set(name, value);
      if (!isContext(value)) hidden.set(name, variableOf(value, isOwn));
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

function partsOf({ name, value, isOwn }: Pending, hasArguments: boolean, outer: OuterScopes): Pending[] {
  const fn = value as AnyFunction;
  const captured = [...outer.capturedBy(fn)];
  const isBound = fn.name.startsWith("bound ");
  const isWrapper = captured.some(([, each]) => typeof each === "function");
  // A function from elsewhere that takes arguments may be a client's, whose variables depend on the process.
  const areOwn = outer.isInHandler(fn) || (isOwn && name === SOURCE && (isBound || !(hasArguments || isWrapper)));
  return captured.map(([key, each]) => ({ name: `${name}.${key}`, value: each, isOwn: areOwn && !assigns(fn, key) }));
}

function addData(values: Map<string, unknown>): void {
  try {
    const context = [...values.values()].find(isContext) as { data: unknown } | undefined;
    if (context) values.set("data", context.data);
  } catch {
    // The handler gets an error of its data itself, if it reads that.
  }
}

function unreadable(fn: unknown): Variable {
  return { value: fn, digest: "", isData: false, fixed: "never" };
}

function variableOf(value: unknown, isOwn: boolean): Variable {
  const text = dataTextOf(value);
  if (text === undefined) return { value, digest: digestOf(outlineOf(value)), isData: false, fixed: "never" };
  return { value, digest: digestOf(text), isData: true, fixed: isOwn ? fixedOf(value) : "never" };
}

/** Returns the text of a value that is data throughout, including the private fields of an instance. */
export function dataTextOf(value: unknown): string | undefined {
  if (isProxy(value)) return undefined;
  const text = exactTextOf(value);
  if (text !== undefined || !isInstance(value) || Symbol.toStringTag in value) return text;
  const fields = fieldsIn(value);
  return fields.some(([name]) => name.startsWith("#")) ? exactTextOf(Object.fromEntries(fields)) : undefined;
}

function isInstance(value: unknown): value is object {
  if (isProxy(value)) return false;
  const isCollection = Array.isArray(value) || value instanceof Set || value instanceof Map;
  return isObject(value) && !isCollection && !isRecord(value) && !isScalar(value);
}

function fixedOf(value: unknown): Fixed {
  if (isScalar(value) || isRecord(value)) return "always";
  if (!isInstance(value)) return "ifUnchanged";
  if (changesItself(value)) return "never";
  return fieldsIn(value).every(([, field]) => isScalar(field)) ? "always" : "ifUnchanged";
}

/** Returns what may identify an opaque value. Its other numbers are more often counters. */
function outlineOf(value: unknown, depth = 0): string {
  if (!isObject(value) || ArrayBuffer.isView(value)) return "";
  const isContainer = !isProxy(value) && (Array.isArray(value) || isRecord(value));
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
