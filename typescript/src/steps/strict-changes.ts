// Finds the strict steps that are called with other arguments or another function than their log has. It does no I/O.

import { type Change, changeOf } from "./acceptances.js";
import { hashIn, hasOtherTarget, signatureOf } from "./fingerprint.js";
import { contradicts, type RecordedCall } from "./recorded.js";
import { LANGUAGE, type Renames } from "./renames.js";
import type { EarlierUse } from "./strict.js";

const UNDER_OLD_KEY = "; accepting runs it under its old key";
/** The hash of one argument, among those that end a fingerprint. */
const PART = /[0-9a-f]{6}/g;

interface Step {
  readonly name: string;
  readonly fingerprint: string;
}

/** The last entry that a strict step is compared with. */
interface Earlier extends Step {
  index: number;
}

/** A function is *displaced* if a strict step has recorded it, and is now called with another one. */
export class StrictChanges {
  readonly found: Change[] = [];
  /** Whether `began` can find a change, even if no recorded call is unused. */
  arePossible = false;
  /** Returns the change that holds the task if the handler now gives data to another task. */
  beforePassingData: (() => Change | undefined) | undefined;
  readonly #usedKeys = new Map<string, Earlier>();
  /** The used keys whose names have left the source, and that no strict call has replaced yet. */
  #goneKeys: Earlier[] | undefined;
  /** By fingerprint: the used keys for which the handler has not called a step yet. */
  readonly #unreachedKeys = new Map<string, Set<Earlier>>();
  readonly #firstStarts = new Map<string, { fingerprint: string; use: EarlierUse }>();
  /** By function: the first strict step from which it was displaced. */
  readonly #displaced = new Map<string, Earlier>();
  /** By function: the names of the steps that would newly run it. */
  readonly #newcomers = new Map<string, Set<string>>();

  constructor(
    private readonly renames: Renames,
    private readonly unnumbered: (name: string) => string,
  ) {}

  addUsedKey(used: Earlier, use: EarlierUse): void {
    this.#usedKeys.set(used.name, used);
    this.#unreachedKeys.set(used.fingerprint, (this.#unreachedKeys.get(used.fingerprint) ?? new Set()).add(used));
    this.addStart(used, use);
    this.arePossible = true;
  }

  addStart({ name, fingerprint }: Step, use: EarlierUse): void {
    if (!this.#firstStarts.has(name)) this.#firstStarts.set(name, { fingerprint, use });
  }

  earlierUse({ name, fingerprint }: Step, recorded: RecordedCall | undefined): EarlierUse | undefined {
    const start = this.#firstStarts.get(name);
    // Other arguments hold the task anyway, and may be what now tells the calls apart.
    if (start) return hashIn(start.fingerprint) === hashIn(fingerprint) ? start.use : { ...start.use, varies: [] };
    // After a retry, a marker without a start may belong to a step that has got a new key.
    return recorded && !recorded.endsWithMarker ? { index: recorded.firstIndex, isStrict: false } : undefined;
  }

  /** Notes any step that has no result. */
  began({ name, fingerprint }: Step, recorded: RecordedCall | undefined): void {
    const used = recorded?.hasStart ? undefined : this.#usedKeys.get(name);
    if (used && hashIn(used.fingerprint) !== hashIn(fingerprint)) this.#noteArguments(used, fingerprint, UNDER_OLD_KEY);
    const [former] = used || recorded || !fingerprint ? [] : (this.#unreachedKeys.get(fingerprint) ?? []);
    if (former) this.#noteRename(former, name);
    const target = targetIn(fingerprint);
    if (used && hasOtherTarget(used.fingerprint, fingerprint))
      this.#note(used, "another function", UNDER_OLD_KEY, targetIn(used.fingerprint), target);
    if (recorded?.fingerprints.some((old) => targetIn(old) === target)) return;
    const fn = target || this.#unknownFunctionOf(name);
    const newcomers = this.#newcomers.get(fn) ?? new Set();
    this.#newcomers.set(fn, newcomers);
    if (!newcomers.has(this.unnumbered(name))) this.#noteMove(fn, this.unnumbered(name));
    newcomers.add(this.unnumbered(name));
  }

  /** Notes any step. Its function may have displaced the one that used its key before a retry. */
  called({ name, fingerprint }: Step): void {
    const used = this.#usedKeys.get(name);
    if (used) this.#unreachedKeys.get(used.fingerprint)?.delete(used);
    if (used && hasOtherTarget(used.fingerprint, fingerprint)) this.#displace(targetIn(used.fingerprint), used);
  }

  /** Notes a strict call. Whatever its function and arguments, it may replace a step whose name has left the source. */
  calledStrict(name: string, recorded: RecordedCall | undefined): void {
    if (this.#usedKeys.has(name)) return;
    this.#goneKeys ??= [...this.#usedKeys.values()].filter((used) => this.#isGone(used));
    const [former] = this.#goneKeys;
    if (!former || (recorded && recorded.firstIndex < former.index)) return;
    this.#goneKeys.shift();
    if (!recorded) this.#noteRename(former, name);
  }

  /** Notes a call that gives data to another task. */
  passesData(): void {
    const change = this.beforePassingData?.();
    if (change) this.found.push(change);
  }

  /** Returns what a step's start records, so that later code can tell that the step is gone. */
  startFields(name: string): object {
    return this.renames.hasPlace(this.unnumbered(name)) ? { listed_by: LANGUAGE } : {};
  }

  /** Compares a step that is strict, in the code or in the log, with its entries. */
  compare(recorded: RecordedCall, fingerprint: string, hasNamedFunction: boolean): void {
    const { name, newestIndex, hasStart, hasResult } = recorded;
    const earlier = { name, index: newestIndex, fingerprint: recorded.fingerprints.at(-1) ?? "" };
    // After a retry, a marker without a start may belong to a step that has got a new key.
    if (!earlier.fingerprint || (recorded.endsWithMarker && !hasStart)) return;
    const consequence = hasResult ? "" : UNDER_OLD_KEY;
    if (contradicts(recorded, fingerprint)) this.#noteArguments(earlier, fingerprint, consequence);
    if (hasOtherTarget(earlier.fingerprint, fingerprint)) {
      const wouldRunOther = hasStart && !hasResult && hasNamedFunction;
      // If a deploy has added or removed a step with this name, only its function tells this one from the others.
      if (wouldRunOther || this.renames.hasOtherPlaces(this.unnumbered(name)))
        this.#note(earlier, "another function", consequence, targetIn(earlier.fingerprint), targetIn(fingerprint));
    }
    for (const old of recorded.fingerprints) {
      if (!hasOtherTarget(old, fingerprint)) continue;
      this.#displace(targetIn(old), earlier);
      this.#displace(this.#unknownFunctionOf(name), earlier);
    }
  }

  #isGone({ name }: Earlier): boolean {
    const isListed = this.#firstStarts.get(name)?.use.listedBy === LANGUAGE;
    return isListed && this.renames.running().names.length > 0 && !this.renames.hasPlace(this.unnumbered(name));
  }

  #noteRename(former: Earlier, name: string): void {
    const [old, renamed] = [former.name, name].map(this.unnumbered);
    const reason = `would run the strict step \`${old}\` as \`${renamed}\`, which has another key`;
    this.found.push(changeOf(reason, former.index, former.name, name));
  }

  /** Returns what stands for a function without a target. It may be any that was recorded under its step's name. */
  #unknownFunctionOf(name: string): string {
    return `of ${this.unnumbered(name)}`;
  }

  #displace(fn: string, earlier: Earlier): void {
    if (this.#displaced.has(fn)) return;
    this.#displaced.set(fn, earlier);
    this.arePossible = true;
    // A concurrent branch may already wait to run it.
    for (const newcomer of this.#newcomers.get(fn) ?? []) this.#noteMove(fn, newcomer);
  }

  #noteMove(fn: string, newcomer: string): void {
    const earlier = this.#displaced.get(fn);
    if (!earlier) return;
    const place = newcomer === this.unnumbered(earlier.name) ? "" : `, and run the recorded one as \`${newcomer}\``;
    this.#note(earlier, "another function", place, fn);
  }

  #noteArguments(earlier: Earlier, fingerprint: string, consequence: string): void {
    const ending = whichArgument(earlier.fingerprint, fingerprint) + consequence;
    this.#note(earlier, "other arguments", ending, hashIn(earlier.fingerprint), hashIn(fingerprint));
  }

  #note({ name, index }: Earlier, difference: string, ending: string, ...details: string[]): void {
    const step = `the strict step \`${this.unnumbered(name)}\``;
    const reason = `would call ${step} with ${difference} than it has recorded${ending}`;
    this.found.push(changeOf(reason, index, name, ...details));
  }
}

function targetIn(fingerprint: string): string {
  return signatureOf(fingerprint).target;
}

/** Returns the words that name the first changed argument among several, or nothing if the fingerprints do not show it. */
function whichArgument(old: string, changed: string): string {
  const before = old.split(":").at(-1)?.match(PART) ?? [];
  const after = changed.split(":").at(-1)?.match(PART) ?? [];
  if (before.length !== after.length || before.length < 2) return "";
  const index = before.findIndex((part, at) => part !== after[at]);
  return index < 0 ? "" : ` (number ${index + 1} of those that are compared)`;
}
