// Decides how long a run waits for a branch that awaits something other than a durable call.

import { type Path, quoted, type RecordedCall } from "./path.js";
import type { RecentHolds } from "./policy.js";

/** How long such a branch gets to ask for a further entry. */
export const QUIET_MS = 1_000;
/** That time passes in steps, so that a stall of the process uses up only one. */
export const LATE_POLL_MS = 10;
/** A delivery waits in vain at most this often, because a deploy may have removed a step from a long loop. */
const TIMEOUTS_MAX = 3;

export class LateBranches {
  /** The branches that are known to be on their way: in `progress` or `submit`, or between two calls in a race. */
  readonly busy = new Set<object>();
  /** The time that the run has waited since it last got further. */
  waitedMs = 0;
  #awaitedEntries = 0;
  #calls = 0;
  #givenUpBefore = 0;
  #timeouts = 0;

  constructor(private readonly path: Path) {}

  /** Returns a call among the first entries for which a branch may still ask. */
  missing(entries: number): RecordedCall | undefined {
    return this.path.unusedBetween(this.#givenUpBefore, entries);
  }

  /** Whether to pause and ask again, before the run goes past that many entries. `recent` has the waits in vain. */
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
    // The turns of a blocked gate come in between, and must not restart the wait.
    if (entries >= this.#awaitedEntries) this.waitedMs = 0;
    return false;
  }
}
