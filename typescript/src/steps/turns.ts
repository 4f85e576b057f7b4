// Lets the durable calls of a handler return one at a time, in the order in which they have ended according to the step
// log. A call's *turn* is its permission to return.
//
// The first run follows the same order as a replay, so both see the same winner of a race. Only calls that have been
// made are ordered, so an entry that the code no longer uses holds back nothing.

import { Condition, Deferred, nextTurn } from "../transport/async.js";
import { compareMoments, type Moment } from "./replay.js";

export class Turns {
  /** The calls that wait to return, sorted so that the one that has ended first is last. */
  readonly #ready: { end: Moment; released: Deferred<undefined> }[] = [];
  readonly #changed = new Condition();
  #holds = 0;
  #isReleasing = false;

  /**
   * `catchUp` runs before each call is released. It returns a promise if it must first look for calls that have ended
   * earlier.
   */
  constructor(private readonly catchUp: (end: Moment) => Promise<void> | undefined) {}

  take(end: Moment): Promise<undefined> {
    const released = new Deferred<undefined>();
    const later = this.#ready.findIndex((other) => compareMoments(other.end, end) <= 0);
    this.#ready.splice(later < 0 ? this.#ready.length : later, 0, { end, released });
    void this.#release();
    return released.promise;
  }

  /** Lets no durable call return while `work` runs, because `work` may find one that must return first. */
  async hold(work: () => Promise<void>): Promise<void> {
    this.#holds++;
    try {
      await work();
    } finally {
      this.#holds--;
      this.#changed.notify();
    }
  }

  async #release(): Promise<void> {
    if (this.#isReleasing) return;
    this.#isReleasing = true;
    while (this.#ready.length) {
      // Yield to the event loop, so that the branch that was released last can make its next call.
      await nextTurn();
      const first = this.#ready.at(-1);
      const pending = this.#holds ? this.#changed.until(() => !this.#holds) : first && this.catchUp(first.end);
      if (pending) await pending.catch((error: unknown) => this.#ready.pop()?.released.reject(error));
      else this.#ready.pop()?.released.resolve(undefined);
    }
    this.#isReleasing = false;
  }
}
