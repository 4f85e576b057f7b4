// Decides how long a run waits for a *late branch*: a concurrent flow of the handler that awaits something other than a
// durable call, and may still make a recorded call.

import { type Path, quoted } from "./path.js";
import type { RecordedCall } from "./recorded.js";
import type { RecentHolds } from "./policy.js";

/** How long a branch of the handler that awaits other I/O has to make its next recorded call. */
export const QUIET_MS = 1_000;
/** The wait for a late branch is counted in polls of this length, so that a stall of the process uses up only one. */
export const LATE_POLL_MS = 10;
/**
 * Maximum number of times that one delivery waits in vain for the handler to make a recorded call. If a deploy has
 * removed a step from a long loop, every iteration would otherwise wait.
 */
const TIMEOUTS_MAX = 3;

export class LateBranches {
  /** The handler's branches that are known to be active: in `progress` or `submit`, or between two calls in a race. */
  readonly busy = new Set<object>();
  /** How long the replay has waited for slow concurrent branches of the handler since it last made progress. */
  waitedMs = 0;
  #awaitedEntries = 0;
  #calls = 0;
  #givenUpBefore = 0;
  #timeouts = 0;

  constructor(private readonly path: Path) {}

  /**
   * Returns a call in the first `entries` step log entries that the replay has not reached yet, but may still reach.
   */
  missing(entries: number): RecordedCall | undefined {
    return this.path.unusedBetween(this.#givenUpBefore, entries);
  }

  /**
   * Returns whether the replay should pause, so that a slow branch of the handler can make a call recorded in the first
   * `entries` step log entries. Call it again after each pause. Calls in `recent` have timed out lately, and are not
   * awaited.
   */
  shouldWait(entries: number, recent: RecentHolds | undefined): boolean {
    if (this.#timeouts === TIMEOUTS_MAX) return false;
    if (this.#calls !== this.path.calls) this.waitedMs = 0;
    this.#calls = this.path.calls;
    const missing = this.missing(entries);
    if (this.busy.size || (missing && !recent?.has(quoted(missing)))) {
      this.#awaitedEntries = entries;
      if (this.waitedMs < QUIET_MS) return true;
      if (missing && !this.busy.size) recent?.add(quoted(missing));
      this.busy.clear();
      this.#timeouts++;
    }
    this.#givenUpBefore = Math.max(this.#givenUpBefore, entries);
    // Keep the timer if a wait for later log entries is in progress: the check for replay divergence also calls this
    // method, with a lower `entries`.
    if (entries >= this.#awaitedEntries) this.waitedMs = 0;
    return false;
  }
}
