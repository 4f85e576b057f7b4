// Chooses a step's kind of fingerprint, holds lookalikes that other code has recorded, and warns of what no hold
// covers.
//
// A closure's variables cannot be read. Each start therefore records a digest of the code, and a replay by the same
// code is trusted to keep the order of its calls.

import { changeOf } from "./acceptances.js";
import type { Call } from "./call.js";
import { hashIn, signatureOf } from "./fingerprint.js";
import { type Identity, Lookalikes } from "./lookalikes.js";
import { START_VALUE } from "./strict.js";
import type { CallTracker } from "./tracker.js";
import { warnOnce } from "./warn-once.js";

const REMEDY = "pass a named function, and add an id to its arguments";

export class StrictCalls {
  /** The names of this delivery's steps that are strict, in the code or in the log. Later uses are checked too. */
  readonly names = new Set<string>();
  readonly #groups = new Map<string, Lookalikes>();
  /** The numbered names of the calls that differ from an earlier one only in what no fingerprint covers. */
  readonly #lookalikes = new Set<string>();
  /** The targets of the calls that may hide inputs and have not run, because they have a result. */
  readonly #replayed = new Set<string>();

  constructor(private readonly calls: CallTracker) {}

  /**
   * Returns a step's fingerprint of the kind that its entries have, so that it may gain or lose `strict`. The call still
   * has the ordinary one. `strict` is the result of `identify` if the step has that option.
   */
  fingerprintOf(name: string, call: Call, strict: Identity | undefined, identify: () => Identity): string {
    const { log } = this.calls.run;
    const hasStart = log.path.hasStart(call);
    if (!hasStart && !strict) return call.fingerprint;
    this.names.add(name);
    if (!hasStart && log.find("step", call.name)) return call.fingerprint;
    return (strict ?? identify()).fingerprint;
  }

  /** Holds the task at its next new call if this one, or an earlier lookalike, may have the entries of another. */
  check(name: string, call: Call, identity: Identity, functionName: string): void {
    const { log, host, owner } = this.calls.run;
    const key = `${identity.fingerprint} ${name}`;
    const isRepeated = this.#groups.has(key);
    const group = this.#groups.get(key) ?? new Lookalikes(identity);
    this.#groups.set(key, group);
    const earlier = log.path.earlierUse(call);
    const code = this.#code();
    const source = owner.workflow()?.code();
    const mayBeClosure = !source?.topLevel.has(functionName) && !source?.withOuterFunction.has(name);
    const mayHideInputs = identity.hidden.length > 1 || mayBeClosure;
    // Without arguments, only a closure can tell the calls of a loop apart. The first must not wait for the second.
    const expectsOthers = mayHideInputs && !hashIn(identity.fingerprint) && !!source?.looped.has(name);
    for (const replayed of group.add(call.name, identity, earlier, expectsOthers)) {
      if (code && replayed.code === code) continue;
      const reason =
        `would rely on the order of the calls of the strict step \`${name}\`, ` +
        `which differ only in a closure or object; ${REMEDY}`;
      // An acceptance covers this code, and so also the calls that the task reaches after a wait.
      log.path.strict.found.push(changeOf(reason, replayed.index, code ? name : replayed.numbered, code));
    }
    const step = `strict step ${JSON.stringify(name)}`;
    if (group.doVary) this.#lookalikes.add(call.name);
    if (isRepeated || group.doVary || expectsOthers) {
      warnOnce(
        host,
        `${step} is repeated with equal arguments, which do not identify its effect, ` +
          `so a replay may be held, repeat an effect, or give one call the value of another; ${REMEDY}`,
      );
    } else if (earlier?.isStrict && (!code || earlier.code !== code) && mayHideInputs) {
      warnOnce(
        host,
        `${step} is replayed by other code, and its closure cannot be compared, so it may get the value or the key of another call; ${REMEDY}`,
      );
    }
    if (mayHideInputs) this.#checkSharedState(step, call, identity);
  }

  /** Warns if a call that will run may need what a replayed call of its function has changed. */
  #checkSharedState(step: string, call: Call, identity: Identity): void {
    const { log, host } = this.calls.run;
    const { target } = signatureOf(identity.fingerprint);
    if (log.find("step", call.name)) {
      this.#replayed.add(target);
    } else if (this.#replayed.has(target)) {
      warnOnce(
        host,
        `${step} may share a closure or object with a replayed call, whose changes to that are lost, ` +
          "so a step that takes its item from there repeats an effect; " +
          "choose the item outside the step, pass it as an argument, and let a named function get its client itself",
      );
    }
  }

  startValue(call: Call): object {
    return { ...START_VALUE, code: this.#code(), ...(this.#lookalikes.has(call.name) ? { varies: ["fn"] } : {}) };
  }

  warnOfChangedArguments(name: string, before: Identity, after: Identity): void {
    if (before.fingerprint === after.fingerprint) return;
    warnOnce(
      this.calls.run.host,
      `strict step ${JSON.stringify(name)} has changed its own arguments, so a replay may be held or repeat an effect; ` +
        "pass only data that stays the same, and let the function get its client itself",
    );
  }

  #code(): string {
    return this.calls.run.owner.workflow()?.code().digest ?? "";
  }
}
