// Reads the fields of an object without calling its getters.

import { ASSIGNMENT, sourceOf } from "./closures.js";
import { hasPrivateFields } from "./exact.js";
import { hiddenFieldsOf } from "./inspection.js";

const ASSIGNS_FIELD = new RegExp(String.raw`this\.#?[\w$]+${ASSIGNMENT}|(?:\+\+|--)this\.`);

export function isObject(value: unknown): value is object {
  return typeof value === "object" && value !== null;
}

export function isScalar(value: unknown): boolean {
  return value instanceof Date || !(isObject(value) || typeof value === "function" || typeof value === "symbol");
}

/** Any look into a proxy, such as a database client or a mock, runs its code. */
export function isProxy(value: unknown): boolean {
  return process.getBuiltinModule("node:util").types.isProxy(value);
}

/** Returns the public and the private fields of an object. */
export function fieldsIn(instance: object): [string, unknown][] {
  if (isProxy(instance)) return [];
  const own = Object.entries(Object.getOwnPropertyDescriptors(instance)).filter(([, field]) => "value" in field);
  const hidden = hasPrivateFields(instance) ? [...(hiddenFieldsOf(instance) ?? [])] : [];
  return [...own.map(([name, field]): [string, unknown] => [name, field.value]), ...hidden];
}

/** Returns whether a method of an instance assigns to a field, as that of a client with a counter or a token does. */
export function changesItself(instance: object): boolean {
  for (let kind: unknown = Object.getPrototypeOf(instance); isObject(kind); kind = Object.getPrototypeOf(kind)) {
    for (const [name, { value }] of Object.entries<{ value?: unknown }>(Object.getOwnPropertyDescriptors(kind))) {
      if (name !== "constructor" && typeof value === "function" && ASSIGNS_FIELD.test(sourceOf(value))) return true;
    }
  }
  return false;
}
