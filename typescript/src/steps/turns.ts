// Lets the durable calls of a handler return one at a time, in the order in which they have ended according to the step
// log. A call's *turn* is its permission to return.
//
// A handler's first run and its replays return calls in the same order, so they agree on the winner of a race. A step
// log entry for a call that the code no longer makes does not block later calls.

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

  /**
   * Keeps all durable calls from returning while `work` runs, because `work` may discover a call that ended earlier and
   * must return first.
   */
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
