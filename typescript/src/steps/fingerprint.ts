// Hashes the arguments of a durable call, so that a replay can tell apart calls with the same step name.
//
// A stored fingerprint is `HASH@TARGET:PARTS`: the hashes of all arguments, of the function or queue that
// gets them, and of each of the first arguments.

import { encode } from "../values/codec.js";

const TARGET_DIGITS = 8;
const PART_DIGITS = 6;
/** The broker's limit on the length of a fingerprint. */
const STORED_LEN_MAX = 64;
const DEPTH_MAX = 100;
const TARGETS_MAX = 1_024;
/** How many levels of a class instance are searched for a context. */
const CONTEXT_DEPTH = 2;

/** Marks a handler's context. It is never hashed, because its fields differ between deliveries. */
export const IS_CONTEXT = Symbol("context");

/** Caches the hashes of recently used targets: the functions of steps, and the queues of spawns. */
const targets = new Map<string, string>();

/** The hashes of a call's function or queue, and of its arguments, as read from a fingerprint. Empty where unknown. */
export interface Signature {
  target: string;
  parts: string[];
}

/** Returns the name of a function, or else its source. A bound anonymous function has neither. */
export function targetOf(fn: (...args: never[]) => unknown): string {
  return fn.name ? fn.name.replace(/^(bound )+/, "") : Function.prototype.toString.call(fn);
}

/** Returns whether a function's target is its name, which an edit of its code does not change. */
export function hasName(fn: (...args: never[]) => unknown): boolean {
  return /^(?!(bound )*$)/.test(fn.name);
}

export function isContext(value: unknown): boolean {
  return typeof value === "object" && value !== null && IS_CONTEXT in value;
}

/**
 * Returns a call's fingerprint, which is the same in every process. If no argument can be encoded, it covers only
 * `target`, the function or queue.
 */
export function fingerprintOf(args: readonly unknown[], target = ""): string {
  return fingerprintOfTexts(textsOf(args), target);
}

export function fingerprintOfTexts(texts: string[], target: string): string {
  return stored(hashOf(texts), target, texts);
}

/**
 * Returns the fingerprint of a call that spawns a child task for each of `items`. For several items, it has two hashes
 * joined by a dot: the first depends on their order, and the second does not.
 */
export function fingerprintOfItems(items: readonly unknown[], topic: string): string {
  const texts = textsOf(items);
  return stored(texts.length > 1 ? `${hashOf(texts)}.${hashOf(texts.toSorted())}` : hashOf(texts), topic, texts);
}

export function hashIn(fingerprint: string): string {
  return fingerprint.replace(/@.*/, "");
}

export function signatureOf(fingerprint: string): Signature {
  const mayHaveMore = fingerprint.length + PART_DIGITS > STORED_LEN_MAX;
  return { target: targetIn(fingerprint), parts: mayHaveMore ? [] : partsIn(fingerprint) };
}

/** Returns whether two fingerprints both name a function or a queue, and not the same. */
export function hasOtherTarget(a: string, b: string): boolean {
  return !!targetIn(a) && !!targetIn(b) && targetIn(a) !== targetIn(b);
}

export function hasTarget(fingerprint: string, target: string): boolean {
  return targetIn(fingerprint) === hashOfTarget(target);
}

export function areDifferent(a: Signature, b: Signature): boolean {
  if (a.target && b.target && a.target !== b.target) return true;
  return a.parts.length > 0 && b.parts.length > 0 && !a.parts.some((part) => b.parts.includes(part));
}

/**
 * Whether the fingerprints of two spawns show that their items were reordered. If the sets of items differ, only the
 * first few items are compared.
 */
export function isReordered(a: string, b: string): boolean {
  if (hashIn(a) === hashIn(b)) return false;
  const [, unordered] = hashIn(a).split(".");
  if (unordered !== undefined && unordered === hashIn(b).split(".")[1]) return true;
  const known = partsIn(a);
  return partsIn(b).some((part, index) => index < known.length && part !== known[index] && known.includes(part));
}

/** Whether one call has all arguments of the other, as after a deploy that adds or removes a parameter. */
export function isAlike(a: string, b: string): boolean {
  const includes = (all: string[], some: string[]) => some.length > 0 && some.every((part) => all.includes(part));
  return includes(partsIn(a), partsIn(b)) || includes(partsIn(b), partsIn(a));
}

function targetIn(fingerprint: string): string {
  return /@(\w+)/.exec(fingerprint)?.[1] ?? "";
}

function partsIn(fingerprint: string): string[] {
  const digits = /@\w*:(\w+)/.exec(fingerprint)?.[1] ?? "";
  const length = digits.length / PART_DIGITS;
  return Array.from({ length }, (_, index) => digits.slice(index * PART_DIGITS, (index + 1) * PART_DIGITS));
}

function stored(hash: string, target: string, texts: string[]): string {
  if (!hash) return target && `@${hashOfTarget(target)}:`;
  const head = `${hash}@${target && hashOfTarget(target)}:`;
  const room = Math.floor((STORED_LEN_MAX - head.length) / PART_DIGITS);
  const parts = texts.length === 1 ? [hash] : texts.slice(0, room).map((text) => hashOf([text]));
  return head + parts.map((part) => part.slice(0, PART_DIGITS)).join("");
}

function hashOfTarget(target: string): string {
  let hash = targets.get(target);
  if (hash) return hash;
  // A formatter may change the spaces and the punctuation of source code.
  const isSource = /[(=]/.test(target);
  hash = sha256(isSource ? target.replace(/[^\p{L}\p{N}]+/gu, "") : target).slice(0, TARGET_DIGITS);
  if (targets.size === TARGETS_MAX) targets.clear();
  targets.set(target, hash);
  return hash;
}

export function sha256(text: string | Uint8Array): string {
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
      // Skip an argument that contains itself, or whose getter has thrown.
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
  if (isContext(value)) return "null";
  if (holdsContext(value, CONTEXT_DEPTH)) return canonicalObject(Object.entries(value), nested);
  try {
    // Wrap the value in an array, so that bytes are encoded as JSON text too.
    return encode([value]).text?.slice(1, -1) ?? "null";
  } catch {
    // A value that JSON cannot hold, such as a connection or a stream, counts as null.
    return "null";
  }
}

export function canonicalObject(entries: [unknown, unknown][], textOf: (item: unknown) => string): string {
  const members = entries
    .filter(([, item]) => item !== undefined)
    .map(([key, item]) => ({ key: typeof key === "string" ? key : textOf(key), text: textOf(item) }))
    .sort((a, b) => (a.key < b.key ? -1 : 1));
  return `{${members.map(({ key, text }) => `${JSON.stringify(key)}:${text}`).join()}}`;
}

/** Returns whether the JSON of an object would include a context. */
function holdsContext(value: unknown, depth: number): value is object {
  if (!depth || typeof value !== "object" || !value || "toJSON" in value) return false;
  if (Array.isArray(value) || ArrayBuffer.isView(value)) return false;
  return Object.values(value).some((field) => isContext(field) || holdsContext(field, depth - 1));
}

export function isRecord(value: unknown): value is object {
  return !!value && Object.getPrototypeOf(value) === Object.prototype && !Object.hasOwn(value, "toJSON");
}
