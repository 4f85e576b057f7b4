// Reads the fields of an object without calling its getters.

import { hiddenFieldsOf } from "./inspection.js";
import { assignsField, sourceOf } from "./source-words.js";

export function isObject(value: unknown): value is object {
  return typeof value === "object" && value !== null;
}

export function isScalar(value: unknown): boolean {
  if (isProxy(value)) return false;
  return value instanceof Date || !(isObject(value) || typeof value === "function" || typeof value === "symbol");
}

/** Any look into a proxy, such as a database client or a mock, runs its code. */
export function isProxy(value: unknown): boolean {
  return process.getBuiltinModule("node:util").types.isProxy(value);
}

/** Returns the public and the private fields of an object. */
export function fieldsIn(instance: object): [string, unknown][] {
  if (isProxy(instance) || ArrayBuffer.isView(instance)) return [];
  const own = Object.entries(Object.getOwnPropertyDescriptors(instance)).filter(
    ([, field]) => field.enumerable && "value" in field,
  );
  const hidden = isObject(instance) && hasPrivateFields(instance) ? [...(hiddenFieldsOf(instance) ?? [])] : [];
  return [...own.map(([name, field]): [string, unknown] => [name, field.value]), ...hidden];
}

/** Returns whether a method of an instance assigns to a field, as that of a client with a counter or a token does. */
export function changesItself(instance: object): boolean {
  for (let kind: unknown = Object.getPrototypeOf(instance); isObject(kind); kind = Object.getPrototypeOf(kind)) {
    const members = Object.entries<{ value?: unknown; get?: unknown }>(Object.getOwnPropertyDescriptors(kind));
    const methods = members.filter(([name]) => name !== "constructor").map(([, member]) => member.value ?? member.get);
    if (methods.some((method) => typeof method === "function" && assignsField(sourceOf(method)))) return true;
  }
  return false;
}

/** Only the source of a class shows its private fields. */
export function hasPrivateFields(instance: object): boolean {
  for (let kind: unknown = instance.constructor; typeof kind === "function"; kind = Object.getPrototypeOf(kind)) {
    if (sourceOf(kind).includes(".#")) return true;
  }
  return false;
}
