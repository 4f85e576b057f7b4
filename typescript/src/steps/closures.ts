// Finds the values that a function has captured or is bound to.
//
// The variables of modules, and of the functions around the handler, outlast a delivery. They count as global ones.

import { hiddenFieldsOf, type Scope } from "./inspection.js";

type AnyFunction = (...args: never[]) => unknown;

/** Stands for what a function may have captured, but cannot be read: the `this` of an arrow function, or everything. */
export const UNREADABLE = "this";

const GLOBAL_SCOPES = ["Global", "Script", "Module"];
/** The scope of a CommonJS module is that of a function without a name. */
const UNNAMED_SCOPE = "Closure";
const NAME = String.raw`[\p{ID_Start}$_][\p{ID_Continue}$]*`;
/** Matches each name, and also what only looks like one: a string, a comment, a property, or a key in an object. */
const WORD = new RegExp(
  String.raw`"(?:[^"\\\n]|\\.)*"|'(?:[^'\\\n]|\\.)*'|(?<=^|\s)//.*|/\*[^]*?\*/|(?<!\.)\.${NAME}|[{,]\s*${NAME}\s*:|(${NAME})`,
  "gu",
);
/** Matches a template without templates inside. */
const TEMPLATE = /`(?:[^`\\$]|\\.|\$(?!\{)|\$\{[^`{}]*\})*`/g;
export const ASSIGNMENT = String.raw`\s*(?:(?:[-+*/%|&^?]|\*\*|\|\||&&|\?\?)?=(?![=>])|\+\+|--)`;

/** The scopes and the source of a workflow's handler. */
export class OuterScopes {
  readonly #source: string;
  #outlines: string[] | undefined;
  /** The functions that have captured nothing, and need no second look. */
  readonly #plain = new WeakSet<object>();

  constructor(private readonly handler: AnyFunction) {
    this.#source = sourceOf(handler);
  }

  isInHandler(fn: AnyFunction): boolean {
    return this.#source.includes(sourceOf(fn));
  }

  /** Returns, by name, the local variables that the source of a function names, or what it is bound to. */
  capturedBy(fn: AnyFunction): Map<string, unknown> {
    if (this.#plain.has(fn)) return new Map();
    const fields = hiddenFieldsOf(fn);
    if (!fields) return new Map([[UNREADABLE, fn]]);
    const scopes = fields.get("[[Scopes]]");
    const captured = scopes ? variablesIn(this.#local(fn, listOf(scopes)), fn) : boundIn(fields);
    if (!captured.size) this.#plain.add(fn);
    return captured;
  }

  /** Returns the scopes that a delivery has made, innermost first. */
  #local(fn: AnyFunction, scopes: Scope[]): Scope[] {
    this.#outlines ??= listOf(hiddenFieldsOf(this.handler)?.get("[[Scopes]]")).reverse().map(outlineOf);
    const inward = scopes.toReversed();
    const isCommonJs = !scopes.some(({ description }) => description === "Module") && !this.isInHandler(fn);
    const globals = inward.filter(({ description }) => GLOBAL_SCOPES.includes(description)).length;
    let outer = 0;
    while (outer < inward.length && outlineOf(inward[outer]) === this.#outlines[outer]) outer++;
    const module = isCommonJs && inward[globals]?.description === UNNAMED_SCOPE ? globals + 1 : globals;
    return inward.slice(Math.max(outer, module)).reverse();
  }
}

export function sourceOf(fn: object): string {
  return Function.prototype.toString.call(fn);
}

/** Returns whether the source of a function assigns to a variable. */
export function assigns(fn: AnyFunction, name: string): boolean {
  const variable = String.raw`(?<![\w$.])${name.replaceAll("$", "\\$")}(?![\w$])`;
  return new RegExp(String.raw`${variable}${ASSIGNMENT}|(?:\+\+|--)${variable}(?![.[])`).test(sourceOf(fn));
}

function listOf(scopes: unknown): Scope[] {
  // The inspector's array has no prototype.
  return Array.from((scopes ?? []) as ArrayLike<Scope>);
}

function outlineOf(scope: Scope | undefined): string {
  if (!scope || scope.description === "Global" || scope.description === "Script") return scope?.description ?? "";
  return [scope.description, ...Object.getOwnPropertyNames(scope.object)].join();
}

function boundIn(fields: Map<string, unknown>): Map<string, unknown> {
  const bound = new Map([["target", fields.get("[[TargetFunction]]") ?? fields.get("[[Target]]")]]);
  bound.set("receiver", fields.get("[[BoundThis]]"));
  Array.from((fields.get("[[BoundArgs]]") ?? []) as ArrayLike<unknown>).forEach((each, at) => bound.set(`${at}`, each));
  return new Map([...bound].filter(([, value]) => value != null));
}

function variablesIn(scopes: Scope[], fn: AnyFunction): Map<string, unknown> {
  const source = sourceOf(fn).replace(TEMPLATE, (template) => ` ${template.match(/\$\{[^}]*/g)?.join(" ") ?? ""} `);
  const variables = new Map<string, unknown>();
  for (const [, name] of source.matchAll(WORD)) {
    if (name === "this" && isArrow(fn)) variables.set(UNREADABLE, fn);
    const scope = name && scopes.find(({ object }) => hasVariable(object, name));
    if (scope) variables.set(name, valueIn(scope, name));
  }
  return variables;
}

function isArrow(fn: AnyFunction): boolean {
  return /^(?:async\b\s*)?(?:\(|[\w$]+\s*=>)/.test(sourceOf(fn));
}

function hasVariable(scope: object, name: string): boolean {
  try {
    return name in scope;
  } catch {
    return true;
  }
}

function valueIn(scope: Scope, name: string): unknown {
  try {
    return Reflect.get(scope.object, name);
  } catch {
    // The variable is not yet initialized.
    return undefined;
  }
}
