// Finds the variables and objects that outlast a delivery, because the handler has them from around itself.

import { capturedBy, scopesOf } from "./closures.js";
import type { Scope } from "./inspection.js";
import { fieldsIn, isObject, isProxy } from "./instances.js";
import { sourceOf } from "./source-words.js";

/** The scope of a CommonJS module is that of a function without a name. */
const UNNAMED_SCOPE = "Closure";
const HANDLERS_MAX = 16;
/** The limits of a search among the handler's objects. */
const VISITED_MAX = 2_000;
const FUNCTIONS_MAX = 100;
const FIELDS_MAX = 64;

/** The declared handler, or a function that it wraps. */
interface Handler {
  source: string;
  outlines: string[];
}

export class OuterScopes {
  #handlers: Handler[] | undefined;
  /** The functions that have no local variable, and need no second look. */
  readonly #plain = new WeakSet<object>();
  /** The objects to which a search has found a way. */
  readonly #lasting = new WeakSet<object>();

  constructor(private readonly handler: object) {}

  isInHandler(fn: object): boolean {
    const source = sourceOf(fn);
    return (this.#handlers ??= handlersIn(this.handler)).some((handler) => handler.source.includes(source));
  }

  /** Returns what a function has captured, except in modules and in the functions around the handler. */
  localsOf(fn: object): Map<string, unknown> {
    if (this.#plain.has(fn)) return new Map();
    const captured = capturedBy(fn, (scopes) => scopes.slice(this.#outerCount(fn, scopes)));
    if (!captured.size) this.#plain.add(fn);
    return captured;
  }

  /** Returns whether the handler's global and captured variables lead to one of the objects. It may search for long. */
  leadsTo(objects: object[]): boolean {
    if (objects.some((object) => this.#lasting.has(object))) return true;
    const found = new Set([this.handler]);
    let functions = 0;
    // Iterating a set also visits the members that are added meanwhile.
    for (const value of found) {
      if (objects.includes(value)) return !!this.#lasting.add(value);
      if (found.size > VISITED_MAX || isProxy(value)) continue;
      const isOpened = typeof value === "function" && functions++ < FUNCTIONS_MAX;
      const members = [...(isOpened ? capturedBy(value, (scopes) => scopes).values() : []), ...membersOf(value)];
      for (const member of members) if (isObject(member) || typeof member === "function") found.add(member);
    }
    return false;
  }

  #outerCount(fn: object, scopes: Scope[]): number {
    const isCommonJs = !this.isInHandler(fn) && scopes[0]?.description === UNNAMED_SCOPE;
    const outlines = scopes.map(outlineOf);
    const shared = (this.#handlers ?? []).map((handler) => {
      const firstOwn = outlines.findIndex((outline, at) => outline !== handler.outlines[at]);
      return firstOwn < 0 ? outlines.length : firstOwn;
    });
    return Math.max(Number(isCommonJs || scopes[0]?.description === "Module"), ...shared);
  }
}

/** Returns the handler, and the functions with steps that it has captured from the wrappers or factories around it. */
function handlersIn(declared: object): Handler[] {
  const found = new Set([declared]);
  for (const fn of found) {
    const captured = capturedBy(fn, (scopes) => scopes.filter(({ description }) => description !== "Module"));
    for (const value of captured.values())
      if (typeof value === "function" && !isProxy(value) && found.size < HANDLERS_MAX) found.add(value);
  }
  const handlers = [...found].filter((fn) => fn === declared || sourceOf(fn).includes(".step"));
  return handlers.map((fn) => ({ source: sourceOf(fn), outlines: scopesOf(fn).map(outlineOf) }));
}

function outlineOf({ description, object }: Scope): string {
  return [description, ...Object.getOwnPropertyNames(object)].join();
}

function membersOf(value: object): unknown[] {
  if (ArrayBuffer.isView(value)) return [];
  if (value instanceof Map || value instanceof Set) return [...(value as Set<unknown>).values()].slice(0, FIELDS_MAX);
  if (Array.isArray(value)) return value.slice(0, FIELDS_MAX);
  // A compiler turns the exports of a module into getters, which have captured their variables.
  const getters = Object.values<{ get?: unknown }>(Object.getOwnPropertyDescriptors(value)).flatMap(
    ({ get }) => get ?? [],
  );
  return [...fieldsIn(value).map(([, field]) => field), ...getters].slice(0, FIELDS_MAX);
}
