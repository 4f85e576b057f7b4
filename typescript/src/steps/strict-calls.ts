// Chooses a step's kind of fingerprint, holds a task at a lookalike, and warns of strict calls that will be held.
//
// Such a hold is recorded with a *marker*. The calls of that name before the marker may gain arguments, because that is
// the remedy.

import { encode } from "../values/codec.js";
import type { Call } from "./call.js";
import { hasGainedArguments } from "./fingerprint.js";
import { type Identity, Lookalikes } from "./lookalikes.js";
import type { CallTracker } from "./tracker.js";
import { warnOnce } from "./warn-once.js";

const MARKER_PREFIX = "lookalikes of ";
const REMEDY = "pass a named function, and add an id to its arguments";

export class StrictCalls {
  readonly #lookalikes = new Lookalikes();

  constructor(private readonly calls: CallTracker) {}

  /**
   * Returns a step's fingerprint of the kind that its entries have, so that it may gain or lose `strict`. The call still
   * has the ordinary one. `strict` is the result of `identify` if the step has that option.
   */
  fingerprintOf(name: string, call: Call, strict: Identity | undefined, identify: () => Identity): string {
    const { log } = this.calls.run;
    const hasStart = log.path.hasStart(call);
    if (!hasStart && !strict) return call.fingerprint;
    const result = log.find("step", call.name);
    if (result && !hasStart) return call.fingerprint;
    const exact = (strict ?? identify()).fingerprint;
    const marker = log.find("again", MARKER_PREFIX + name);
    if (!result?.fingerprint || !marker || result.index > marker.index) return exact;
    return hasGainedArguments(result.fingerprint, exact) ? result.fingerprint : exact;
  }

  /**
   * Gives a strict call an objection if it is a lookalike that has not begun, and that no operator has accepted. Returns
   * a promise only if it writes a marker, so that other calls keep their order.
   */
  check(name: string, call: Call, identity: Identity): Promise<void> | undefined {
    const { log, host, writer } = this.calls.run;
    const likeness = this.#lookalikes.add(name, call.name, identity);
    if (likeness.hasOtherInputs) {
      warnOnce(
        host,
        `strict step ${JSON.stringify(name)} is repeated with another closure or object, ` +
          `so its task is held once two calls have equal arguments; ${REMEDY}`,
      );
    }
    if (!likeness.isLookalike || log.path.hasStart(call) || log.find("step", call.name)) return undefined;
    const reason =
      `would repeat the strict step \`${name}\` with equal arguments but another closure or object, ` +
      `which a replay cannot compare; ${REMEDY}`;
    const marker = log.find("again", MARKER_PREFIX + name);
    const previous = log.find("step", likeness.previous) ?? log.find("again", likeness.previous);
    // Each lookalike gets a marker of its own, so that an acceptance covers one call.
    const isMarked = !!marker && marker.index > (previous?.index ?? -1);
    if (isMarked && log.path.acceptedSince(marker.index + 1).includes(reason)) return undefined;
    call.objection = reason;
    if (isMarked || host.dryRun) return undefined;
    return writer.record(this.calls.flagged({ tag: "again", name: MARKER_PREFIX + name, value: encode({}) }));
  }

  warnOfChangedArguments(name: string, before: Identity, after: Identity): void {
    if (before.fingerprint === after.fingerprint) return;
    warnOnce(
      this.calls.run.host,
      `strict step ${JSON.stringify(name)} has changed its own arguments, so a replay may be held; ` +
        "pass only data that stays the same, and let the function get its client itself",
    );
  }
}
