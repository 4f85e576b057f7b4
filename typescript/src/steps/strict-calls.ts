// Chooses a step's kind of fingerprint, compares the hidden inputs of strict calls, and warns of what no hold covers.

import { encode } from "../values/codec.js";
import { type Change, changeOf } from "./acceptances.js";
import type { Call } from "./call.js";
import { hashIn, signatureOf } from "./fingerprint.js";
import { differing, type Hidden, type Identity } from "./hidden-inputs.js";
import { isMostlyData, type State, stateOf } from "./input-state.js";
import { isObject } from "./instances.js";
import { Lookalikes, REMEDY } from "./lookalikes.js";
import {
  type Changes,
  CHANGES_ENTRY_NAME,
  changesBetween,
  LostChanges,
  possibleChanges,
  type Replayed,
} from "./lost-changes.js";
import { fieldsOf } from "./replay.js";
import { INTERRUPTED, START_VALUE } from "./strict.js";
import type { CallTracker } from "./tracker.js";
import { warnOnce } from "./warn-once.js";

const PASS_ITEM = "pass a step its item, and make changes outside it";
const STALE_DATA = `would give data to another task without the changes that a replayed step has made to its inputs; ${PASS_ITEM}`;
const REPEATED =
  "is repeated with equal arguments, which do not identify its effect, " +
  `so a replay may be held, repeat an effect, or give one call the value of another; ${REMEDY}`;
const OTHER_NAME =
  "is repeated under another name with equal arguments, which do not identify its effect, " +
  `so a replay repeats an effect if the step takes its item from a global variable; ${REMEDY}`;
const SHARED_STATE =
  "may share a closure or object with a replayed call, whose changes to that are lost, " +
  "so a step that takes its item from there repeats an effect; " +
  "choose the item outside the step, pass it as an argument, and let a named function get its client itself";
const UNCOMPARED = `is replayed by other code, and its closure cannot be compared, so it may get the value or the key of another call; ${REMEDY}`;
const CHANGED_ARGUMENTS =
  "has changed its own arguments, so a replay may be held or repeat an effect; " +
  "pass only data that stays the same, and let the function get its client itself";
const CHANGED_INPUTS = `has changed the data in its closure or object, which a replay does not restore, so that may be held; ${PASS_ITEM}`;

/** What a strict step does around each of its tries. */
export interface Watch {
  /** Returns the value of the step's start. */
  startValue(): object;
  /** Call this before a try. Returns the function that records what the try has changed in its inputs. */
  beginTry(): () => void;
  /** Call this with the step's failure. An interrupted try has not recorded its changes. */
  noteFailure(): void;
}

export const UNWATCHED: Watch = {
  startValue: () => START_VALUE,
  beginTry: () => () => undefined,
  noteFailure: () => undefined,
};

export class StrictCalls {
  /** The names of this delivery's steps that are strict, in the code or in the log. Later uses are checked too. */
  readonly names = new Set<string>();
  /** The calls whose try in this delivery has changed their inputs. Only a replay restores those for the next try. */
  readonly withChangedInputs = new Set<string>();
  readonly #groups = new Map<string, Lookalikes>();
  readonly #lost = new LostChanges();
  readonly #firstCalls = new Map<string, { name: string; hidden: Hidden }>();
  /** The opaque inputs of the calls that have a result, by the target of their function. */
  readonly #replayed = new Map<string, Set<unknown>>();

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

  /** Holds the task at its next new call if this one, or an earlier lookalike, may have the entries or item of another. */
  check(name: string, call: Call, identity: Identity, identify: () => Identity): Watch {
    const { log } = this.calls.run;
    const key = `${identity.fingerprint} ${name}`;
    if (this.#groups.has(key)) this.#warn(name, REPEATED);
    const firstName = this.#firstNameOf(name, identity);
    if (firstName !== name) this.#warn(firstName, OTHER_NAME);
    const group = this.#groups.get(key) ?? new Lookalikes(name, () => this.#code());
    this.#groups.set(key, group);
    log.path.calledStrict(call);
    const earlier = log.path.earlierUse(call);
    const result = log.find("step", call.name);
    const recorded = log.inputChanges.byStep.get(call.name);
    const notAsRecorded = [...identity.hidden].filter(
      ([input, { digest }]) => earlier?.captured && earlier.captured[input] !== digest,
    );
    const fixed = notAsRecorded
      .map(([input]) => input)
      .filter((input) => this.#isFixed(identity, input, !!result, recorded));
    const changes = group.add({ numbered: call.name, hidden: identity.hidden, earlier, fixed });
    let sharesState = this.#noteOpaque(identity, !!result);
    if (result && recorded) {
      const replayed = {
        ...this.#asReplayed(name, identity, result.index),
        dataNow: () => dataNow(identity, identify()),
      };
      this.#lost.add(replayed, stateOf(identity.values), recorded);
      log.path.strict.beforePassingData = () => this.#staleData();
    } else if (!result && !this.#lost.isEmpty) {
      const state = stateOf(identity.values);
      sharesState ||= this.#lost.mayMatterTo(state);
      const entryIndex = this.#lost.missedBy(likenessOf(name, identity), state);
      const reason = `would run the strict step \`${name}\` without the changes that a replayed step has made to its inputs; ${PASS_ITEM}`;
      if (entryIndex !== undefined) changes.push(changeOf(reason, entryIndex, String(entryIndex)));
    }
    log.path.strict.found.push(...changes);
    if (!changes.length && sharesState) this.#warn(name, SHARED_STATE);
    if (earlier?.isStrict) this.#warnOfReplay(name, identity, earlier.captured ?? {}, earlier.code);
    const fields = result ? {} : { ...group.startFields(identity.hidden), ...log.path.strict.startFields(call.name) };
    const startValue = { ...START_VALUE, ...fields };
    return {
      startValue: () => startValue,
      beginTry: () => this.#beginTry(name, call, group, identity, identify),
      noteFailure: () => this.#noteFailure(name, call, identity),
    };
  }

  #beginTry(name: string, call: Call, group: Lookalikes, before: Identity, identify: () => Identity): () => void {
    const state = stateOf(before.values);
    return () => {
      const after = identify();
      group.noteTry(after.hidden);
      const changes = changesBetween(state, stateOf(after.values));
      if (!changes) return;
      this.withChangedInputs.add(call.name);
      const entry = { tag: "again", name: CHANGES_ENTRY_NAME, value: encode({ step: call.name, ...changes }) };
      // It is stored no later than the try's outcome, whose caller gets any error.
      this.calls.run.writer.record(this.calls.flagged(entry)).catch(() => undefined);
      if (before.fingerprint !== after.fingerprint) this.#warn(name, CHANGED_ARGUMENTS);
      else if (changes.taken.length || Object.keys(changes.changed).some((input) => this.#isLocal(before, input)))
        this.#warn(name, CHANGED_INPUTS);
    };
  }

  #noteFailure(name: string, call: Call, identity: Identity): void {
    const result = this.calls.run.log.find("step", call.name);
    if (!result || fieldsOf(result).type !== INTERRUPTED.type) return;
    const state = stateOf(identity.values);
    const changes = possibleChanges(state, [...identity.hidden.keys(), "data"]);
    if (changes) this.#lost.add(this.#asReplayed(name, identity, result.index), state, changes);
  }

  #staleData(): Change | undefined {
    const call = this.#lost.firstWithStaleData();
    return call && changeOf(STALE_DATA, call.entryIndex, String(call.entryIndex));
  }

  #asReplayed(name: string, identity: Identity, entryIndex: number): Replayed {
    return { entryIndex, likeness: likenessOf(name, identity), isLocal: (input) => this.#isLocal(identity, input) };
  }

  /** Returns whether an input is made anew in each delivery, like the function that has captured it. */
  #isLocal({ values, hidden }: Identity, input: string): boolean {
    const owners = [values.get(input), hidden.get(input.replace(/\.?[^.]*$/, ""))?.value];
    const objects = owners.filter((owner) => isObject(owner) || typeof owner === "function");
    return !this.calls.run.owner.workflow()?.outer.leadsTo(objects);
  }

  #isFixed(identity: Identity, input: string, hasResult: boolean, changes: Changes | undefined): boolean {
    const fixed = identity.hidden.get(input)?.fixed;
    const isChanged = !!changes?.changed[input];
    if (fixed === "ifUnchanged") return hasResult && !isChanged;
    if (fixed === "ifUnchangedAndLocal" && (isChanged || !hasResult)) return false;
    if (fixed === "always" && !isChanged) return true;
    return fixed !== "never" && this.#isLocal(identity, input);
  }

  /** Returns the name of the first call that nothing but its name tells from this one. */
  #firstNameOf(name: string, identity: Identity): string {
    const likeness = likenessOf("", identity);
    const first = this.#firstCalls.get(likeness) ?? { name, hidden: identity.hidden };
    this.#firstCalls.set(likeness, first);
    return differing(first.hidden, identity.hidden).length ? name : first.name;
  }

  /** Notes the opaque inputs of a replayed call. Returns whether a call that will run may share one, and its function. */
  #noteOpaque(identity: Identity, isReplayed: boolean): boolean {
    const { target } = signatureOf(identity.fingerprint);
    const known = this.#replayed.get(target) ?? new Set();
    this.#replayed.set(target, known);
    const opaque = [...identity.hidden.values()].filter(({ isData }) => !isData);
    // What cannot be read has no digest, and may be the same in all calls.
    const objects = opaque.map(({ digest, value }) => (digest ? value : undefined));
    if (isReplayed) objects.forEach((object) => known.add(object));
    return !isReplayed && objects.some((object) => known.has(object));
  }

  #warnOfReplay(name: string, identity: Identity, recorded: Record<string, string>, code: string | undefined): void {
    const inputs = [...identity.hidden].filter(([, { value, digest }]) => !digest || typeof value !== "function");
    const changed = inputs.filter(([input, { digest }]) => (recorded[input] ?? digest) !== digest);
    if (changed.length) {
      const variables = changed.map(([input]) => input.split(".").at(-1)).join(", ");
      const risk = `so it may get the value of another call; ${REMEDY}`;
      this.#warn(name, `is replayed with other data in its closure or object (${variables}), ${risk}`);
    } else if (inputs.some(([, { digest }]) => !digest) && (!code || code !== this.#code())) {
      this.#warn(name, UNCOMPARED);
    }
  }

  #warn(name: string, text: string): void {
    warnOnce(this.calls.run.host, `strict step ${JSON.stringify(name)} ${text}`);
  }

  #code(): string {
    return this.calls.run.owner.workflow()?.code() ?? "";
  }
}

function dataNow(atCall: Identity, now: Identity): State {
  // A variable may have got another value since the call, but a loop's must not hide the object that the call had.
  const values = new Map([...now.values, ...[...atCall.values].filter(([, value]) => isObject(value))]);
  return stateOf(new Map([...values].filter(([, value]) => isMostlyData(value))));
}

function likenessOf(name: string, { fingerprint, hidden }: Identity): string {
  // Equal arguments under two names may be two instalments. Without arguments, a name does not reach the function.
  return JSON.stringify([
    hashIn(fingerprint) && name,
    fingerprint,
    ...[...hidden.values()].map(({ digest }) => digest),
  ]);
}
