// `ctx.race`: takes the first of several calls or branches, and cancels the others.
//
// Calls return one at a time in the order of the log, so a replay has the same winner, and cancels the same calls.

import { type Contestant, currentContestant, runAsContestant } from "../current.js";
import { StepRefused } from "../errors.js";
import type { CallTracker } from "./tracker.js";

/** A promise that a durable call has returned, or a function that makes such calls. */
export type RaceEntry = Promise<unknown> | (() => unknown);

export interface Winner<V = unknown, Index extends number = number> {
  /** Its place in the array, from 0. */
  index: Index;
  value: V;
}

/** A union in which `index` determines the type of `value`. */
export type WinnerOf<Entries extends readonly RaceEntry[]> = {
  [Key in keyof Entries]: Winner<
    Awaited<Entries[Key] extends () => infer Result ? Result : Entries[Key]>,
    Key extends `${infer Index extends number}` ? Index : number
  >;
}[number];

class Branch implements Contestant {
  hasLost = false;
  readonly #listeners: (() => void)[] = [];

  constructor(readonly owner: CallTracker) {}

  onLoss(listener: () => void): void {
    if (this.hasLost) listener();
    else this.#listeners.push(listener);
  }

  readonly lose = (): void => {
    this.hasLost = true;
    for (const listener of this.#listeners.splice(0)) listener();
  };
}

/** @internal */
export class Races {
  readonly #cancellers = new WeakMap<object, () => void>();

  constructor(private readonly calls: CallTracker) {}

  /** Remembers the call that `begin` makes, so that a race can cancel it by its promise. */
  track<T>(begin: () => Promise<T>): Promise<T> {
    const previous = this.calls.latest;
    const promise = begin();
    const call = this.calls.latest;
    this.#cancellers.set(promise, () => {
      if (!call || call === previous) return;
      this.calls.cancel(call, new StepRefused(call.name, "Invalid", "it has lost a race; make the call again"));
    });
    return promise;
  }

  race(entries: readonly RaceEntry[]): Promise<Winner> {
    const cancellers: (() => void)[] = [];
    const decided = this.#decide(entries, cancellers);
    this.#cancellers.set(decided, () => cancellers.forEach((cancel) => cancel()));
    return decided;
  }

  async #decide(entries: readonly RaceEntry[], cancellers: (() => void)[]): Promise<Winner> {
    this.calls.checkOutsideStep("race");
    const isCancellable = (entry: RaceEntry) => typeof entry === "function" || this.#cancellers.has(entry);
    if (!(entries instanceof Array) || !entries.length || !entries.every(isCancellable))
      throw new TypeError("`race` takes an array of calls such as `ctx.wait(name)`, or of functions that make them");
    this.calls.hasRaced = true;
    const ends = entries.map((entry, index) => {
      const promise = typeof entry === "function" ? this.#start(entry) : entry;
      cancellers.push(() => this.#cancellers.get(promise)?.());
      const ended = () => ({ index, promise });
      return promise.then(ended, ended);
    });
    const first = await Promise.race(ends);
    for (const [index, cancel] of cancellers.entries()) {
      if (index !== first.index) cancel();
    }
    return { index: first.index, value: await first.promise };
  }

  #start(work: () => unknown): Promise<unknown> {
    const branch = new Branch(this.calls);
    currentContestant(this.calls)?.onLoss(branch.lose);
    const promise = new Promise((resolve) => resolve(runAsContestant(branch, work)));
    this.#cancellers.set(promise, branch.lose);
    return promise;
  }
}
