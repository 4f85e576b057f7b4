// The application's code around submits and handlers.

import type { Context } from "./context.js";
import type { Attributes, SubmitOptions } from "./values/options.js";

/** What a client is about to send. A middleware may change the properties of `options` and `attributes`. */
export interface Submission {
  readonly method: "submit" | "request" | "publish" | "schedule";
  readonly topic: string;
  readonly data: unknown;
  readonly options: SubmitOptions;
  readonly attributes: Attributes;
}

/** A registered middleware. */
export interface Middleware {
  remove(): void;
}

type Around<Subject> = (subject: Subject, next: () => Promise<unknown>) => unknown;

/** The registered middleware around either submits or handlers. The first one added is the outermost. */
class Chain<Subject> {
  #layers: readonly { around: Around<Subject> }[] = [];

  get isEmpty(): boolean {
    return !this.#layers.length;
  }

  add(around: Around<Subject>): Middleware {
    if (typeof around !== "function" || around.constructor.name.includes("Generator"))
      throw new TypeError("a middleware is a function without `yield`: write (subject, next) => next()");
    const layer = { around };
    this.#layers = [...this.#layers, layer];
    return { remove: () => void (this.#layers = this.#layers.filter((other) => other !== layer)) };
  }

  run<T>(subject: Subject, work: () => Promise<T>): Promise<T> {
    return this.#layers.reduceRight(
      (inner, { around }) =>
        () =>
          runLayer(around, subject, inner),
      work,
    )();
  }
}

async function runLayer<Subject, T>(around: Around<Subject>, subject: Subject, inner: () => Promise<T>): Promise<T> {
  const name = around.name || "anonymous";
  let outcome: Promise<T> | undefined;
  await around(subject, () => {
    if (outcome) throw new Error(`middleware ${name} calls \`next\` more than once`);
    outcome = (async () => inner())();
    // Avoid an unhandled rejection if the middleware awaits something else before the result of `next()`.
    outcome.catch(() => undefined);
    return outcome;
  });
  if (!outcome) throw new Error(`middleware ${name} ended without calling \`next\`; to refuse, throw an error`);
  return outcome;
}

/** @internal */
export const submitMiddleware = new Chain<Submission>();
/** @internal */
export const handlerMiddleware = new Chain<Context>();

/**
 * Runs a function around each `submit`, `request`, `publish` and `schedule` of this process. `next()` resolves to what
 * the call returns, or rejects with its error. The function may throw another error, but cannot drop one.
 */
export function aroundSubmit(middleware: Around<Submission>): Middleware {
  return submitMiddleware.add(middleware);
}

/** Runs a function around each handler of this process. See `aroundSubmit`. */
export function aroundHandler(middleware: Around<Context>): Middleware {
  return handlerMiddleware.add(middleware);
}
