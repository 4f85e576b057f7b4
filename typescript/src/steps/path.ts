// Decides whether a replay still follows the path that its log has recorded. It has no clock and does no I/O.
//
// The rules and the texts of the reasons are those of the Python package.

import { areDifferent, hashIn, isAlike, isReordered, type Signature, signatureOf } from "./fingerprint.js";
import { Frontier } from "./frontier.js";
import { type Rename, Renames } from "./renames.js";

/** How many entries of a name are compared with a call whose arguments have changed. */
const COMPARED_MAX = 200;
const UNFIT_STATE = "would fail with InvalidPayload, because the data from its previous task no longer fits its type";
/** The calls that a replay must reach. */
const KINDS_BY_TAG = new Map([
  ["step", "step"],
  ["try", "step"],
  ["begin", "wait"],
  ["timer", "wait"],
  ["wait", "wait"],
  ["sleep", "sleep"],
  ["spawn", "spawn"],
  ["defer", "defer"],
]);

/** A call that the handler has made. Its name is numbered. */
export interface PathCall {
  readonly kind: string;
  readonly name: string;
  readonly fingerprint: string;
  /** The path's mark when the call began. */
  readonly mark: number;
  /** For a cancelled call, the number of entries before its cancellation. It cannot have replaced a later one. */
  readonly cancelledAt?: number | undefined;
}

export type End = "return" | `fail with ${string}`;

/** What the handler is about to do. */
export type Move = { action: "run"; call: PathCall } | { action: End; mark: number };

/** The entries of one call. */
export interface RecordedCall {
  kind: string;
  name: string;
  firstIndex: number;
  lastIndex: number;
  /** That of its last entry with arguments. */
  fingerprint: string;
  /** Whether an `again` entry holds its place. `lastIndex` is then that entry's, so its result moves the mark no further. */
  hasMarker?: boolean;
  endsWithMarker?: boolean;
  /** The fingerprints of all its entries, and what they show once that was needed. */
  fingerprints: string[];
  signatures?: Signature[];
}

export interface Divergence {
  reason: string;
  /** Whether an operator has accepted this reason since the entry was recorded. */
  isAccepted: boolean;
}

export class Path {
  /** The last index of the call that has returned most recently. */
  mark = -1;
  /** The number of the workers' entries up to the last call that an earlier delivery has recorded. */
  replayLength = 0;
  /** The names of the calls that have taken an entry with other arguments. */
  readonly changedArguments: string[] = [];
  /** The name of the signal that each recorded wait has taken. */
  readonly takenSignals = new Map<string, string>();
  /** Whether the task is a successor whose data the running code cannot read. */
  hasUnfitState = false;
  readonly renames = new Renames();
  readonly frontier = new Frontier();
  /** The new calls to which recorded entries alone have led. */
  readonly #reachedBefore = new Set<PathCall>();
  #firstFailure = Infinity;
  readonly #recorded = new Map<string, RecordedCall>();
  readonly #asked = new Set<string>();
  /** The recorded calls that the handler has not asked for, in the order of the log. */
  readonly #unused = new Set<RecordedCall>();
  /** The calls that are recorded out of the log's order. */
  readonly #inserted = new Set<string>();
  /** The recorded calls by their arguments, until the handler asks for them with those. */
  readonly #byArguments = new Map<string, Set<RecordedCall>>();
  /** The keys of `#byArguments` with which a call was made that did not get such an entry. */
  readonly #mismatches = new Set<string>();
  /** The calls that were given up, by each fingerprint or hash in which the accepted call differed from them. */
  readonly #doubtful = new Map<string, Set<RecordedCall>>();
  /** The unmatched fingerprints of each kind and name. */
  readonly #byName = new Map<string, Set<string>>();
  /** The fan-outs that now have fewer items than children. */
  readonly #shortened = new Set<RecordedCall>();
  /** For each accepted reason, the number of entries before its last acceptance. */
  readonly #accepted = new Map<string, number>();

  /** The number of calls that this run has begun. */
  get calls(): number {
    return this.#asked.size;
  }

  /** Adds a worker's entry. Call it once for each, in the order of the log. */
  add(
    tag: string,
    name: string,
    entry: { index: number; fingerprint?: string; is_inserted?: boolean; is_failure?: boolean },
    isMarker: boolean,
  ): void {
    if (entry.is_failure) this.#firstFailure = Math.min(this.#firstFailure, entry.index);
    const kind = KINDS_BY_TAG.get(tag);
    if (!kind) return;
    const { index, fingerprint = "" } = entry;
    const key = keyOf({ kind, name });
    const earlier = this.#recorded.get(key);
    const recorded: RecordedCall = earlier ?? {
      kind,
      name,
      firstIndex: index,
      lastIndex: index,
      fingerprint: "",
      fingerprints: [],
    };
    if (!recorded.hasMarker) recorded.lastIndex = index;
    recorded.hasMarker ||= isMarker;
    recorded.endsWithMarker = isMarker;
    this.#recorded.set(key, recorded);
    if (this.#asked.has(key)) return;

    this.replayLength = index + 1;
    // Only these may have had an effect that a call with another name would repeat.
    if (!isMarker || kind === "step" || kind === "spawn") this.#unused.add(recorded);
    if (entry.is_inserted) this.#inserted.add(key);
    if (fingerprint) recorded.fingerprints.push(fingerprint);
    if (!hashIn(fingerprint)) return;
    // The arguments of earlier tries stay, because each may have had its effect.
    recorded.fingerprint = fingerprint;
    setIn(this.#byArguments, argumentsOf(recorded)).add(recorded);
    setIn(this.#byName, `${kind} ${quoted(recorded)}`).add(fingerprint);
  }

  addAcceptance(reason: string, entriesBefore: number): void {
    this.#accepted.set(reason, entriesBefore);
  }

  hasEntries(call: PathCall): boolean {
    return this.#recorded.has(keyOf(call));
  }

  hasAsked(call: PathCall): boolean {
    return this.#asked.has(keyOf(call));
  }

  isInserted(call: PathCall): boolean {
    return this.#inserted.has(keyOf(call));
  }

  /** Notes that the handler has made a call. The log must have been read. */
  ask(call: PathCall): void {
    this.#asked.add(keyOf(call));
    const recorded = this.#recorded.get(keyOf(call));
    if (recorded) {
      this.#unused.delete(recorded);
      if (hashIn(call.fingerprint) && recorded.fingerprint && argumentsOf(call) !== argumentsOf(recorded))
        this.changedArguments.push(call.name);
      // A join would give each item the result of another.
      if (call.kind === "spawn" && isReordered(recorded.fingerprint, call.fingerprint))
        this.#mismatches.add(argumentsOf(recorded));
      if (this.isInserted(call)) this.#giveUpReplaced(call);
    } else if (this.frontier.wasReachedBefore) this.#reachedBefore.add(call);
    if (!this.#byArguments.size || !hashIn(call.fingerprint)) return;
    const key = this.#recordedArguments(call, recorded);
    const equals = this.#byArguments.get(key);
    if (!equals) return;
    const isMatched = recorded && (!recorded.fingerprint || equals.delete(recorded));
    if (!isMatched) this.#mismatches.add(key);
    else if (!equals.size) this.#byName.get(`${call.kind} ${quoted(call)}`)?.delete(recorded.fingerprint);
  }

  /** Notes that a fan-out has lost items, so that the others may get the wrong results. */
  shorten(call: PathCall): void {
    const recorded = this.#recorded.get(keyOf(call));
    if (recorded) this.#shortened.add(recorded);
  }

  /** Returns the mark that holds once a call has returned. */
  markAfter(call: PathCall): number {
    return this.isInserted(call) ? call.mark : (this.#recorded.get(keyOf(call))?.lastIndex ?? call.mark);
  }

  /** Returns the first recorded call after `mark` that the handler has not asked for. */
  firstUnused(mark: number): RecordedCall | undefined {
    for (const recorded of this.#unused) {
      if (recorded.lastIndex > mark) return recorded;
    }
    return undefined;
  }

  /** Returns the first unused call that begins in this range of indexes. A marker lies before its call's turn. */
  unusedBetween(start: number, end: number): RecordedCall | undefined {
    for (const recorded of this.#unused) {
      if (recorded.firstIndex >= start && !recorded.hasMarker) return recorded.firstIndex < end ? recorded : undefined;
    }
    return undefined;
  }

  /** Returns an unused call whose effect a new one could repeat. */
  maybeReplacedBy(call: PathCall): RecordedCall | undefined {
    if (!this.#unused.size || this.hasEntries(call) || this.isInserted(call)) return undefined;
    return this.unused().find(({ kind }) => kind === call.kind);
  }

  /** Returns an unused call that will hold any new call of its kind: it follows a failure, or has no fingerprint. */
  lastingObstacle(): RecordedCall | undefined {
    const effects = this.unused().filter((old) => hasEffect(old.kind) && !old.endsWithMarker);
    return effects.find((old) => !old.fingerprints.length || this.#followsFailure(old));
  }

  unused(): RecordedCall[] {
    return [...this.#unused];
  }

  /** Returns why a move would leave the path. Other branches may still remove the cause, by asking for their entries. */
  divergence(move: Move): Divergence | undefined {
    const skip = this.#skip(move);
    if (this.hasUnfitState && !skip) return { reason: UNFIT_STATE, isAccepted: this.#accepted.has(UNFIT_STATE) };
    const reason = skip?.isAccepted && move.action === "run" && this.#signalConfusion(move.call);
    if (reason) return { reason, isAccepted: false };
    const isBegunWait = move.action === "run" && move.call.kind === "wait" && this.hasEntries(move.call);
    if (isBegunWait || (skip && !skip.isAccepted)) return skip;
    return this.confusion() ?? (move.action === "run" ? this.#renameOf(move.call) : undefined) ?? skip;
  }

  /** Returns the reasons that hold any of the code's steps, because a lost attempt may have run it under another name. */
  possibleRenames(): string[] {
    const names = this.renames.arePossible ? this.renames.running().names : [];
    return [...new Set(names)].flatMap((name) => this.#renameTo(name, false)?.reason ?? []);
  }

  followsInterruption(call: PathCall): boolean {
    return this.#reachedBefore.has(call) && !this.isInserted(call);
  }

  unprovenRename(call: PathCall): Rename | undefined {
    if (!this.renames.arePossible || call.kind !== "step" || this.hasEntries(call)) return undefined;
    return this.#firstUnaccepted(this.renames.unproven(unnumbered(call.name), (old) => this.#hasStep(old)));
  }

  /** Finds a call and an entry with equal names and arguments, of which neither was matched with its equal. */
  confusion(): Divergence | undefined {
    for (const recorded of this.#shortened) {
      const reason = `would confuse the children of ${quoted(recorded)}, which was recorded with more items`;
      if (!this.#isAccepted(reason, recorded)) return { reason, isAccepted: false };
    }
    for (const key of this.#mismatches) {
      for (const recorded of this.#byArguments.get(key) ?? []) {
        const reason = `would confuse the calls of ${quoted(recorded)}, whose arguments were recorded in another order`;
        if (!this.#isAccepted(reason, recorded)) return { reason, isAccepted: false };
      }
    }
    return undefined;
  }

  /** Lets a call with an accepted divergence run. */
  insert(call: PathCall): void {
    this.#inserted.add(keyOf(call));
    this.#giveUpReplaced(call);
  }

  /** Returns the key under which the log has a call's arguments, also if a deploy has added or removed one. */
  #recordedArguments(call: PathCall, own: RecordedCall | undefined): string {
    const key = argumentsOf(call);
    if (call.kind !== "step" || this.#byArguments.get(key)?.size) return key;
    if (own && isAlike(own.fingerprint, call.fingerprint)) return argumentsOf(own);
    let compared = 0;
    for (const fingerprint of this.#byName.get(`${call.kind} ${quoted(call)}`) ?? []) {
      if (++compared > COMPARED_MAX) break;
      if (!isAlike(fingerprint, call.fingerprint)) continue;
      const other = argumentsOf({ ...call, fingerprint });
      if (this.#byArguments.get(other)?.size) return other;
    }
    return key;
  }

  #renameOf(call: PathCall): Divergence | undefined {
    const wouldRun = call.kind === "step" && call.cancelledAt === undefined && !this.hasEntries(call);
    if (!wouldRun || !this.renames.arePossible) return undefined;
    return this.#renameTo(unnumbered(call.name), this.followsInterruption(call) && !this.#skippedBy(call));
  }

  #renameTo(name: string, followsInterruption: boolean): Divergence | undefined {
    const rename = this.#firstUnaccepted(this.renames.to(name, (old) => this.#hasStep(old), followsInterruption));
    return rename && { reason: rename.reason, isAccepted: false };
  }

  #firstUnaccepted(renames: Iterable<Rename>): Rename | undefined {
    return [...renames].find(({ reason, listedAt }) => listedAt >= (this.#accepted.get(reason) ?? 0));
  }

  #hasStep(name: string): boolean {
    return this.#recorded.has(keyOf({ kind: "step", name }));
  }

  #skip(move: Move): Divergence | undefined {
    const call = move.action === "run" ? move.call : undefined;
    const unreached = move.action === "run" ? this.#skippedBy(move.call) : this.firstUnused(move.mark);
    if (!unreached || unreached.firstIndex >= (call?.cancelledAt ?? Infinity)) return undefined;
    const reason = call ? runReason(call, unreached) : skipReason(move.action, unreached);
    return { reason, isAccepted: this.#isAccepted(reason, unreached) };
  }

  #skippedBy(call: PathCall): RecordedCall | undefined {
    // The end of a call that has begun would move the mark past the unused calls after its beginning.
    const begun = this.#recorded.get(keyOf(call));
    if (begun) return begun.hasMarker ? undefined : this.firstUnused(begun.lastIndex);
    if (!this.#unused.size && !this.#doubtful.size) return undefined;
    let accepted: RecordedCall | undefined;
    for (const skipped of this.#obstaclesTo(call)) {
      if (!this.#mayReplace(call, skipped)) return skipped;
      accepted = skipped;
    }
    return accepted;
  }

  /** An accepted wait would take a new signal, and the calls after it would return what they recorded for an old one. */
  #signalConfusion(call: PathCall): string | undefined {
    if (call.kind !== "wait" || call.cancelledAt !== undefined) return undefined;
    for (const [name, signal] of this.takenSignals) {
      const old = this.#recorded.get(keyOf({ kind: "wait", name }));
      if (!old || old.lastIndex <= call.mark || this.#asked.has(keyOf(old)) || quoted(old) === quoted(call)) continue;
      const reason =
        `would take a new signal in ${quoted(call)}, and may lose it to the results recorded after ${quoted(old)}; ` +
        "roll back, or use `patched`";
      // Only a wait for other signals can be a harmless addition.
      if (`|${unnumbered(call.name)}|`.includes(`|${signal}|`)) return `${reason} (accepting has no effect)`;
      if (!this.#isAccepted(reason, old)) return reason;
    }
    return undefined;
  }

  /** Yields the recorded calls that each hold a new one until an operator accepts that. */
  *#obstaclesTo(call: PathCall): Generator<RecordedCall> {
    // The accepted call may have been an addition, and this one the rename.
    yield* this.#doubtfulWith(call.fingerprint);
    yield* this.#doubtfulWith(hashIn(call.fingerprint)).filter((old) => old.lastIndex > call.mark);
    const ahead = this.firstUnused(call.mark);
    if (ahead) yield ahead;
    if (!hasEffect(call.kind)) return;
    const signature = signatureOf(call.fingerprint);
    yield* this.#passedBy(call).filter((old) => this.#followsFailure(old) || mayBeSame(call, signature, old));
  }

  /** After a failure the mark proves nothing: a branch that the handler had left behind may have moved it. */
  #followsFailure(old: RecordedCall): boolean {
    return old.lastIndex > this.#firstFailure && hasEffect(old.kind) && !old.endsWithMarker;
  }

  #doubtfulWith(fingerprint: string): RecordedCall[] {
    return [...(this.#doubtful.get(fingerprint) ?? [])].filter((old) => !this.#asked.has(keyOf(old)));
  }

  #passedBy(call: PathCall): RecordedCall[] {
    return this.unused().filter(
      (old) => old.lastIndex <= call.mark && (old.kind === call.kind || this.#followsFailure(old)),
    );
  }

  #mayReplace(call: PathCall, recorded: RecordedCall): boolean {
    return this.#isAccepted(runReason(call, recorded), recorded);
  }

  /** Gives up the calls that an accepted one may replace, which would otherwise hold every later call. */
  #giveUpReplaced(call: PathCall): void {
    const own = [call.fingerprint, hashIn(call.fingerprint)];
    const isAccepted = (old: RecordedCall) => this.#mayReplace(call, old);
    const giveUp = (old: RecordedCall, doubts: string[]) => {
      this.#unused.delete(old);
      for (const doubt of doubts) if (doubt && !own.includes(doubt)) setIn(this.#doubtful, doubt).add(old);
    };
    for (const fingerprint of own) {
      for (const old of this.#doubtfulWith(fingerprint).filter(isAccepted))
        this.#doubtful.get(fingerprint)?.delete(old);
    }
    for (const old of this.#passedBy(call).filter(isAccepted)) giveUp(old, old.fingerprints);
    const replaced = this.unused().find(
      (old) => old.lastIndex > call.mark && (old.kind === call.kind || !hasEffect(old.kind)) && isAccepted(old),
    );
    if (replaced) giveUp(replaced, [...replaced.fingerprints, ...replaced.fingerprints.map(hashIn)]);
  }

  #isAccepted(reason: string, { firstIndex }: RecordedCall): boolean {
    return firstIndex < (this.#accepted.get(reason) ?? 0);
  }
}

export function hasEffect(kind: string): boolean {
  return kind === "step" || kind === "spawn" || kind === "defer";
}

/** Whether a new call may be a recorded one that was renamed and moved. */
function mayBeSame(call: PathCall, signature: Signature, old: RecordedCall): boolean {
  // After a retry, unchanged code may reach a marker much later, or never.
  if (old.endsWithMarker) return old.fingerprints.includes(call.fingerprint);
  old.signatures ??= old.fingerprints.map(signatureOf);
  return !old.signatures.length || old.signatures.some((known) => !areDifferent(known, signature));
}

export function skipReason(action: string, unreached: RecordedCall, kind = ""): string {
  return `would ${action}, but has not reached its recorded ${kind}${quoted(unreached)}`;
}

function runReason(call: PathCall, unreached: RecordedCall): string {
  const differsInKind = call.kind !== unreached.kind && quoted(call) === quoted(unreached);
  return skipReason(`run ${quoted(call)}`, unreached, differsInKind ? `${unreached.kind} ` : "");
}

function setIn<T>(sets: Map<string, Set<T>>, key: string): Set<T> {
  const set = sets.get(key) ?? new Set();
  sets.set(key, set);
  return set;
}

/** Leaves out the use number, so that tasks at different rounds of a loop have the same reason. */
export function quoted({ name }: { name: string }): string {
  return `\`${unnumbered(name)}\``;
}

export function unnumbered(name: string): string {
  return name.replace(/#\d+$/, "");
}

function keyOf({ kind, name }: { kind: string; name: string }): string {
  return `${kind} ${name}`;
}

function argumentsOf(call: PathCall | RecordedCall): string {
  return `${call.kind} ${hashIn(call.fingerprint)} ${quoted(call)}`;
}
