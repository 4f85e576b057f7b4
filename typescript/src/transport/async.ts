// Timers and cancellation. Every listener is removed again, because signals can live as long as the process.

import { asError } from "../errors.js";

/** `setTimeout` fires at once for a longer delay. */
const TIMER_MS_MAX = 2 ** 31 - 1;
/** The event loop counts as blocked if it has not turned for this long. */
export const BLOCKED_MS = 100;
/** The time that requests get to complete after the event loop was blocked. */
export const CATCH_UP_MS = 500;

/** One event listener for each signal, because Node.js takes linear time to add one, and warns above ten. */
const listeners = new WeakMap<AbortSignal, Set<(reason: Error) => void>>();

/** Calls `listener` once `signal` is aborted, possibly at once. Returns a function that removes it. */
export function onAbort(signal: AbortSignal | undefined, listener: (reason: Error) => void): () => void {
  if (signal?.aborted) listener(asError(signal.reason));
  if (!signal || signal.aborted) return () => undefined;
  const all = listeners.get(signal) ?? new Set();
  if (!listeners.has(signal)) {
    listeners.set(signal, all);
    signal.addEventListener("abort", () => all.forEach((each) => each(asError(signal.reason))), { once: true });
  }
  all.add(listener);
  return () => all.delete(listener);
}

/** Calls `callback` after `ms`, which may be infinite. Returns a function that cancels that. */
export function after(ms: number, callback: () => void): () => void {
  if (ms > TIMER_MS_MAX) return () => undefined;
  const timer = setTimeout(callback, Math.max(0, ms));
  return () => clearTimeout(timer);
}

/** Like `after`, but waits longer if the event loop was blocked, because a response may have arrived unread. */
export function afterReading(ms: number, callback: () => void): () => void {
  const due = performance.now() + ms;
  let cancel = after(ms, () => {
    cancel = after(performance.now() - due > BLOCKED_MS ? CATCH_UP_MS : 0, callback);
  });
  return () => cancel();
}

/** Resolves once pending promise callbacks have run, so that their work can be batched. */
export function nextTurn(): Promise<void> {
  return new Promise((resolve) => (typeof setImmediate === "function" ? setImmediate(resolve) : setTimeout(resolve)));
}

/** Waits for `ms`, or until `signal` is aborted. */
export async function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  const slept = new Deferred<undefined>();
  const wake = () => slept.resolve(undefined);
  slept.onEnd(after(ms, wake));
  slept.onEnd(onAbort(signal, wake));
  await slept.promise;
}

/** Waits for `value`, but rejects as soon as `signal` is aborted. */
export function unlessAborted<T>(value: T | Promise<T>, signal: AbortSignal): Promise<T> {
  return new Promise(
    (resolve, reject) => void Promise.resolve(value).then(resolve, reject).finally(onAbort(signal, reject)),
  );
}

/** Returns the delay before a retry: exponential up to a second, with jitter. */
export function backoffMs(failures: number): number {
  return Math.min(1000, 50 * 2 ** failures) * (0.5 + Math.random() / 2);
}

/** A promise that its creator settles. */
export class Deferred<T> {
  isDone = false;
  #resolve!: (value: T) => void;
  #reject!: (error: Error) => void;
  readonly #cleanups: (() => void)[] = [];
  readonly promise = new Promise<T>((resolve, reject) => {
    this.#resolve = resolve;
    this.#reject = reject;
  });

  resolve(value: T): void {
    this.#resolve(value);
    this.#end();
  }

  reject(error: unknown): void {
    this.#reject(asError(error));
    this.#end();
  }

  /** Rejects the promise with `error()` after `ms`, or when one of `signals` is aborted. */
  limit(ms: number, error: () => Error, ...signals: (AbortSignal | undefined)[]): this {
    this.onEnd(after(ms, () => this.reject(error())));
    for (const signal of signals) this.onEnd(onAbort(signal, (reason) => this.reject(reason)));
    return this;
  }

  onEnd(cleanup: () => void): void {
    if (this.isDone) cleanup();
    else this.#cleanups.push(cleanup);
  }

  #end(): void {
    this.isDone = true;
    for (const cleanup of this.#cleanups.splice(0)) cleanup();
  }
}

/** Like an `AbortController`, but creates its signal only on demand, because that is slow. */
export class Cancellation {
  onAbort: ((reason: Error) => void) | undefined;
  #reason: Error | undefined;
  #controller: AbortController | undefined;

  get signal(): AbortSignal {
    this.#controller ??= new AbortController();
    if (this.#reason) this.#controller.abort(this.#reason);
    return this.#controller.signal;
  }

  abort(reason: Error): void {
    this.#reason ??= reason;
    this.#controller?.abort(reason);
    this.onAbort?.(reason);
  }

  throwIfAborted(): void {
    if (this.#reason) throw this.#reason;
  }
}

/** A condition variable. */
export class Condition {
  readonly #waiting = new Set<() => void>();

  notify(): void {
    for (const check of this.#waiting) check();
  }

  /** Waits until `holds` is true at a notification, or for `ms`. */
  async until(holds: () => boolean, ms = Infinity): Promise<void> {
    if (holds()) return;
    const woken = new Deferred<undefined>();
    const check = () => {
      if (holds()) woken.resolve(undefined);
    };
    this.#waiting.add(check);
    woken.onEnd(() => this.#waiting.delete(check));
    woken.onEnd(after(ms, () => woken.resolve(undefined)));
    await woken.promise;
  }
}
