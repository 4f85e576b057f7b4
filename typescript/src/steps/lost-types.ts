// Warns if a step without `resultType`, or a wait without `valueType`, gives its handler a value of another type than
// the compiler infers.

import { isFirst } from "./once.js";

/** The most steps that a process remembers, since their names may be computed. */
const REMEMBERED_MAX = 256;
/** The most objects of one result that are examined. */
const OBJECTS_MAX = 10_000;

/** The names of the steps about which this process has warned. */
const warned = new Set<string>();
/** Whether a step's first result in this process was `undefined`, by its name and its function. */
const firstResults = new Map<string, boolean>();

export interface ReturningStep {
  name: string;
  /** The name or the source of its function. */
  target: string;
  /** The source of its workflow's handler. */
  handlerSource: string | undefined;
}

/** Returns a warning about a step's result, once for each name. The result must be one that can be encoded. */
export function warningOfLostType(step: ReturningStep, result: unknown): string | undefined {
  if (warned.size === REMEMBERED_MAX || warned.has(step.name)) return undefined;
  const lost = lostType(result);
  if (!lost && !losesUndefined(step, result)) return undefined;
  warned.add(step.name);
  const complaint = lost
    ? `returns ${lost}, but the handler gets plain JSON data; pass \`resultType\`, or return plain data`
    : "returns undefined, but the handler gets null; return null, so that its type says so";
  return `step ${JSON.stringify(step.name)} ${complaint}`;
}

/**
 * Returns a warning if a signal's value has another type than the wait's `default`, once for each name. The compiler
 * lets a handler assign both to a variable of the default's type. A default of null says nothing about that type.
 */
export function warningOfSignalType(name: string, value: unknown, fallback: unknown): string | undefined {
  if (fallback === undefined || fallback === null) return undefined;
  const actual = typeNameOf(value);
  const expected = typeNameOf(fallback);
  if (actual === expected || !isFirst("signal type", name)) return undefined;
  return (
    `signal ${JSON.stringify(name)} has the type ${actual}, but the \`default\` of its wait has the type ${expected}; ` +
    "pass `valueType`, because nothing else checks a signal's type"
  );
}

function typeNameOf(value: unknown): string {
  if (value === null) return "null";
  return Array.isArray(value) ? "array" : typeof value;
}

/**
 * Returns whether a step gives `null` in place of an `undefined` that matters. Most steps that return `undefined` have
 * no value at all, so it counts only if the handler uses the value, or the step has also returned another.
 */
function losesUndefined({ name, target, handlerSource }: ReturningStep, result: unknown): boolean {
  const key = `${name} ${target}`;
  const isUndefined = result === undefined;
  const wasUndefined = firstResults.get(key);
  if (wasUndefined !== undefined) return wasUndefined !== isUndefined;
  if (firstResults.size === REMEMBERED_MAX) firstResults.clear();
  firstResults.set(key, isUndefined);
  return isUndefined && !!handlerSource && usedStepsIn(handlerSource).includes(name);
}

/** Returns the literal names of the steps whose awaited value is assigned, or put into parentheses. */
function usedStepsIn(source: string): (string | undefined)[] {
  return Array.from(source.matchAll(/[=(]\s*await\s+[\w$]+\.step\(\s*(["'`])(.*?)\1/g), (match) => match[2]);
}

function lostType(result: unknown): string | undefined {
  // Bytes are stored as they are, and arrive as a plain `Uint8Array`.
  if (result instanceof Uint8Array && result.constructor === Uint8Array) return undefined;
  const pending = [result];
  for (let index = 0; index < Math.min(pending.length, OBJECTS_MAX); index++) {
    const value = pending[index];
    if (typeof value !== "object" || !value) continue;
    if (Array.isArray(value)) {
      if (value.includes(undefined)) return "an array with undefined";
    } else if (!isPlainObject(value)) {
      return `an instance of ${(value.constructor as { name: string } | undefined)?.name || "a class"}`;
    }
    if (typeof (value as { toJSON?: unknown }).toJSON === "function") return "an object with `toJSON`";
    for (const part of Object.values(value)) if (typeof part === "object") pending.push(part);
  }
  return undefined;
}

/** Also accepts an object of another realm, such as a test runner's sandbox. */
function isPlainObject(value: object): boolean {
  const prototype = Object.getPrototypeOf(value) as object | null;
  return !prototype || !Object.getPrototypeOf(prototype);
}
