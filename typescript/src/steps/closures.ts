// Finds the values that a function has captured or is bound to.

import { hiddenFieldsOf, type Scope } from "./inspection.js";
import { isArrow, namesIn, sourceOf } from "./source-words.js";

/** Stands for what a function may have captured, but cannot be read: the `this` of an arrow function, or everything. */
export const UNREADABLE = "this";

/**
 * Returns, by name, the variables that the source of a function names, or what it is bound to. `choose` gets its
 * scopes, outermost first, and returns those that count.
 */
export function capturedBy(fn: object, choose: (scopes: Scope[]) => Scope[]): Map<string, unknown> {
  const fields = hiddenFieldsOf(fn);
  if (!fields) return new Map([[UNREADABLE, fn]]);
  return fields.has("[[Scopes]]") ? variablesIn(choose(scopesIn(fields)), fn) : boundIn(fields);
}

/** Returns the scopes of a function, outermost first. */
export function scopesOf(fn: object): Scope[] {
  return scopesIn(hiddenFieldsOf(fn));
}

function scopesIn(fields: Map<string, unknown> | undefined): Scope[] {
  // The inspector's array has no prototype.
  const scopes = Array.from((fields?.get("[[Scopes]]") ?? []) as ArrayLike<Scope>);
  return scopes.filter(({ description }) => description !== "Global" && description !== "Script").reverse();
}

function boundIn(fields: Map<string, unknown>): Map<string, unknown> {
  const bound = new Map([["target", fields.get("[[TargetFunction]]")]]);
  bound.set("receiver", fields.get("[[BoundThis]]"));
  const args = Array.from((fields.get("[[BoundArgs]]") ?? []) as ArrayLike<unknown>);
  args.forEach((each, at) => bound.set(`bound ${at}`, each));
  return new Map([...bound].filter(([, value]) => value != null));
}

function variablesIn(scopes: Scope[], fn: object): Map<string, unknown> {
  const source = sourceOf(fn);
  const variables = new Map<string, unknown>();
  for (const name of namesIn(source)) {
    if (name === "this" && isArrow(source)) variables.set(UNREADABLE, fn);
    try {
      const scope = scopes.findLast(({ object }) => name in object);
      if (scope) variables.set(name, Reflect.get(scope.object, name));
    } catch {
      // The variable is not yet initialized.
      variables.set(name, undefined);
    }
  }
  return variables;
}
