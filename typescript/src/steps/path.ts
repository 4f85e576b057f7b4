// Decides whether a replay still follows the path that its log has recorded. It has no clock and does no I/O.
//
// A recorded call is *unused* until the handler makes it. A *marker* is an `again` entry: it stands for a call that has
// no result, but may have had its effect. The rules (see docs/design/steps.md) and the texts of the reasons are those
// of the Python package. The *start* of a strict step is an `again` entry too, but is ordered like a try.

import { Acceptances, type AcceptedChanges, type Change, changeOf } from "./acceptances.js";
import { Exchanges } from "./exchanges.js";
import {
  areDifferent,
  hashIn,
  hasOtherTarget,
  isAlike,
  isReordered,
  type Signature,
  signatureOf,
} from "./fingerprint.js";
import { Frontier } from "./frontier.js";
import { Patches, placeBefore } from "./patches.js";
import { Questions, SIGNAL_PATTERN } from "./questions.js";
import { addEntry, isStrict, type RecordedCall } from "./recorded.js";
import { type Rename, Renames } from "./renames.js";
import { StrictChanges } from "./strict-changes.js";
import type { EarlierUse, Start } from "./strict.js";

/** When a step's arguments have changed, they are compared with at most this many recorded steps of its name. */
const COMPARED_MAX = 200;
/** What tells the uses of a name apart: a number, or for the wait of a question its signal. */
const USE_NUMBER = new RegExp(String.raw`(#\d+|/${SIGNAL_PATTERN})$`);
const UNFIT_STATE = "would fail with InvalidPayload, because the data from its previous task no longer fits its type";
/** Maps the tags of log entries to the kinds of calls that a replay must reach. */
const KINDS_BY_TAG = new Map([
  ["step", "step"],
  ["try", "step"],
  ["begin", "wait"],
  ["timer", "wait"],
  ["wait", "wait"],
  ["sleep", "sleep"],
  ["spawn", "spawn"],
  ["defer", "defer"],
  ["withdraw", "withdraw"],
]);
export const SUBMIT_WITH_ACK = "submit_with_ack";
const KINDS_THAT_PASS_DATA = ["spawn", "defer", "submit"];
const CONTINUE_WITH = "continue_with";
/** For each kind of new call, the kinds of recorded calls whose work it may have taken over in a deploy. */
const REPLACEABLE: Record<string, string[]> = {
  step: ["step", "spawn"],
  spawn: ["spawn", "step"],
  defer: ["defer", "step"],
  submit: ["step", "spawn"],
};

/** A durable call that the handler has made. A repeated name has a number, as in `fetch#2`. */
export interface PathCall {
  readonly kind: string;
  readonly name: string;
  readonly fingerprint: string;
  /** The replay position (`Path.mark`) when the call began. */
  readonly mark: number;
  /**
   * For a cancelled call, the length of the step log at its cancellation. Calls recorded after that point are ruled out
   * when checking whether this call was renamed.
   */
  readonly cancelledAt?: number | undefined;
}

export type End = "return" | `fail with ${string}`;

/** What the handler is about to do. */
export type Move = { action: "run"; call: PathCall } | { action: End; mark: number };

/** A replayed step that differs from its entry, and follows an answer of `patched` which the code had not asked for. */
interface ChangedAfterPatch {
  patch: string;
  step: RecordedCall;
}

export interface Divergence {
  reason: string;
  /** Whether an operator has accepted this divergence since the conflicting step log entry was recorded. */
  isAccepted: boolean;
}

export class Path {
  /** The *mark*, or replay position: the index of the last log entry of the call that has returned most recently. */
  mark = -1;
  /** How much of the step log there is to replay: the index after the last call that an earlier delivery recorded. */
  replayLength = 0;
  /** The names of the calls whose arguments differ from those that their log entry has recorded. */
  readonly changedArguments: string[] = [];
  /** The name of the signal that each recorded wait has taken. */
  readonly takenSignals = new Map<string, string>();
  /** Whether the task is a successor whose data the running code cannot read. */
  hasUnfitState = false;
  /** Whether the handler has called `continueWith`. */
  hasSuccessor = false;
  readonly renames = new Renames();
  readonly frontier = new Frontier();
  readonly patches = new Patches();
  readonly questions = new Questions();
  readonly strict = new StrictChanges(this.renames, unnumbered);
  /**
   * The unrecorded calls that were preceded only by replayed results. An earlier delivery must also have got as far as
   * these calls, and then been interrupted.
   */
  readonly #reachedBefore = new Set<PathCall>();
  #firstFailure = Infinity;
  readonly #recorded = new Map<string, RecordedCall>();
  readonly #asked = new Set<string>();
  /** The recorded calls that the handler has not made in this run, in the order of the log. */
  readonly #unused = new Set<RecordedCall>();
  /** The *inserted* calls, which are recorded out of the log's order because an operator has accepted a code change. */
  readonly #inserted = new Set<string>();
  /**
   * The recorded calls, by kind, name and argument hash. Each stays until the handler makes it with those arguments.
   */
  readonly #byArguments = new Map<string, Set<RecordedCall>>();
  /**
   * The recorded arguments (keys of `#byArguments`) that the handler has now passed to a different call, or in a
   * different order.
   */
  readonly #mismatches = new Set<string>();
  /**
   * The recorded calls that were presumed replaced when an operator accepted a new call with other arguments. They are
   * keyed by argument fingerprint or hash, because a later call that matches may be the real replacement.
   */
  readonly #doubtful = new Map<string, Set<RecordedCall>>();
  /** The recorded fingerprints that no call of this run has matched yet, by kind and name. */
  readonly #byName = new Map<string, Set<string>>();
  /** The `spawnMany` calls that now have fewer items than recorded children. */
  readonly #shortened = new Set<RecordedCall>();
  /**
   * For each divergence that an operator has accepted, by reason: the number of step log entries before its last
   * acceptance.
   */
  readonly #accepted = new Map<string, number>();
  readonly acceptances = new Acceptances(this.#accepted);
  readonly #exchanges = new Exchanges<RecordedCall>();
  /** The steps after an unasked patch whose change of function holds the task. */
  readonly #replacedAfterPatch: { patch: string; change: Change }[] = [];
  /** The steps after an unasked patch whose change gets only a warning, one for each name and patch. */
  readonly #editedAfterPatch = new Map<string, ChangedAfterPatch>();
  /** The marks at which the handler has called `submitWithAck`. It has no entry, so it is judged at the return. */
  readonly #submitMarks = new Set<number>();

  /** The number of calls that this run has begun. */
  get calls(): number {
    return this.#asked.size;
  }

  /** Adds a step log entry that a worker has written. Call it once for each entry, in order. */
  add(
    tag: string,
    name: string,
    entry: {
      index: number;
      position?: number;
      attempt?: number | undefined;
      fingerprint?: string;
      is_inserted?: boolean;
      is_failure?: boolean;
    },
    isAgain: boolean,
    start?: Start,
  ): void {
    if (entry.is_failure) this.#firstFailure = Math.min(this.#firstFailure, entry.index);
    const kind = KINDS_BY_TAG.get(tag);
    if (!kind) return;
    if (entry.position) this.renames.noteProgress(entry.attempt ?? 0);
    const isMarker = isAgain && start !== "ofWorker";
    const { index, fingerprint = "" } = entry;
    const key = keyOf({ kind, name });
    const earlier = this.#recorded.get(key);
    const recorded: RecordedCall = earlier ?? {
      kind,
      name,
      firstIndex: index,
      lastIndex: index,
      newestIndex: index,
      fingerprint: "",
      fingerprints: [],
    };
    if (!earlier && kind === "step") this.patches.addStep(name);
    addEntry(recorded, { index, fingerprint, isMarker, isResult: tag === "step" && !isAgain, start });
    this.#recorded.set(key, recorded);
    if (this.#asked.has(key)) return;

    this.replayLength = index + 1;
    // A replay may skip a call that is recorded without a result (`again`), unless it is a step or a spawn. Only those
    // may have had a side effect that a renamed call would repeat.
    if (!isMarker || kind === "step" || kind === "spawn") this.#unused.add(recorded);
    if (entry.is_inserted) this.#inserted.add(key);
    if (fingerprint) recorded.fingerprints.push(fingerprint);
    if (!hashIn(fingerprint)) return;
    // Keep the arguments of the step's earlier tries indexed too, because each try may have had a side effect.
    recorded.fingerprint = fingerprint;
    setIn(this.#byArguments, argumentsOf(recorded)).add(recorded);
    setIn(this.#byName, `${kind} ${quoted(recorded)}`).add(fingerprint);
  }

  addAcceptance(reason: string, entriesBefore: number): void {
    this.#accepted.set(reason, entriesBefore);
  }

  /** Returns the reasons that an operator has accepted after the handler wrote `entries` step log entries. */
  acceptedSince(entries: number): string[] {
    return [...this.#accepted].filter(([, written]) => written >= entries).map(([reason]) => reason);
  }

  /** Ties the unused acceptances to the changes that rely on them. Returns the value of the entry to record, if any. */
  useAcceptances(): AcceptedChanges | undefined {
    return this.#accepted.size ? this.acceptances.useFor(this.#changes()) : undefined;
  }

  hasEntries(call: PathCall): boolean {
    return this.#recorded.has(keyOf(call));
  }

  hasAsked(call: Pick<PathCall, "kind" | "name">): boolean {
    return this.#asked.has(keyOf(call));
  }

  isInserted(call: PathCall): boolean {
    return this.#inserted.has(keyOf(call));
  }

  /** Notes that the handler has made a call. The log must have been read. */
  ask(call: PathCall): void {
    this.#asked.add(keyOf(call));
    const recorded = this.#recorded.get(keyOf(call));
    const question = this.questions.link(call);
    if (question && !recorded) {
      // The new parts of a question that was accepted, or is asked again after a retry, have no place in the recorded
      // order.
      const key = keyOf({ kind: "step", name: question.step });
      if (this.#inserted.has(key) || this.#recorded.get(key)?.hasMarker) this.#inserted.add(keyOf(call));
    }
    if ((this.#unused.size || this.strict.arePossible) && call.kind === "step") {
      this.strict.called(call);
      if (!recorded?.hasResult) this.strict.began(call, recorded);
    }
    if (!recorded && KINDS_THAT_PASS_DATA.includes(call.kind)) this.strict.passesData();
    if (recorded) {
      this.#unused.delete(recorded);
      recorded.calledWith = call.fingerprint;
      if (hashIn(call.fingerprint) && recorded.fingerprint && argumentsOf(call) !== argumentsOf(recorded))
        this.changedArguments.push(call.name);
      // If the items of a spawn have changed their order, a join would give each item the result of another.
      if (call.kind === "spawn" && isReordered(recorded.fingerprint, call.fingerprint))
        this.#mismatches.add(argumentsOf(recorded));
      if (this.isInserted(call)) this.#giveUpReplaced(call);
      if (call.kind === "step" && recorded.fingerprints.some((old) => old !== call.fingerprint))
        this.#exchanges.replayed(unnumbered(call.name), call.fingerprint, recorded, recorded.fingerprints);
    } else {
      if (this.frontier.wasReachedBefore) this.#reachedBefore.add(call);
      if (call.kind === "step" && this.#exchanges.arePossible)
        this.#exchanges.began(unnumbered(call.name), call.fingerprint);
      if (call.kind === "submit") this.#submitMarks.add(call.mark);
    }
    if (!this.#byArguments.size || !hashIn(call.fingerprint)) return;
    const key = this.#recordedArguments(call, recorded);
    const equals = this.#byArguments.get(key);
    if (!equals) return;
    const isMatched = recorded && (!recorded.fingerprint || equals.delete(recorded));
    if (!isMatched) this.#mismatches.add(key);
    else if (!equals.size) this.#byName.get(`${call.kind} ${quoted(call)}`)?.delete(recorded.fingerprint);
  }

  /** Compares a step with its last entry, if it has any. */
  compare(call: PathCall, step: { isStrict: boolean; hasNamedFunction: boolean }): void {
    const recorded = this.#recorded.get(keyOf(call));
    if (recorded && (step.isStrict || recorded.hasStart))
      this.strict.compare(recorded, call.fingerprint, step.hasNamedFunction);
    const old = recorded?.fingerprints.at(-1);
    if (!recorded || !old || old === call.fingerprint) return;
    const hasOtherFunction = hasOtherTarget(old, call.fingerprint);
    const isGuarded = isStrict(recorded) || (step.isStrict && recorded.hasResult);
    for (const { patch, isDirect, isPlaced } of this.patches.unaskedBefore(recorded.name, recorded.firstIndex)) {
      if (hasOtherFunction && (isGuarded || (isDirect && isPlaced && step.hasNamedFunction))) {
        const reason = `would replay ${quoted(recorded)} with another function, and no longer asks for the patch \`${patch}\``;
        this.#replacedAfterPatch.push({ patch, change: changeOfFunction(reason, recorded) });
      } else if (hasOtherFunction || isDirect) {
        this.#editedAfterPatch.set(`${quoted(recorded)} ${patch}`, { patch, step: recorded });
      }
    }
  }

  calledStrict(call: PathCall): void {
    this.strict.calledStrict(call.name, this.#recorded.get(keyOf(call)));
  }

  earlierUse(call: PathCall): EarlierUse | undefined {
    return this.strict.earlierUse(call, this.#recorded.get(keyOf(call)));
  }

  hasStart(call: PathCall): boolean {
    return !!this.#recorded.get(keyOf(call))?.hasStart;
  }

  /** Returns whether a strict step has begun a try whose end is not recorded. */
  isInterrupted(call: PathCall): boolean {
    return this.#recorded.get(keyOf(call))?.openStart === "ofWorker";
  }

  /** Returns whether a delivery of code with other step names may have ended in a step that begins at this patch. */
  wasInterruptedAt(patch: PathCall): boolean {
    // After a call with a marker, the mark is earlier than the entry from which the handler has continued.
    const previous = [...this.#recorded.values()].find(({ lastIndex }) => lastIndex === patch.mark);
    const reached = previous?.newestIndex ?? patch.mark;
    const results = [...this.#recorded.values()].filter((old) => old.hasResult).map((old) => unnumbered(old.name));
    return this.renames.wasOtherCodeInterrupted(reached, this.frontier.loaded, this.#reachedBefore.has(patch), results);
  }

  /** Returns the fingerprint for a false answer of `patched` at `mark`. */
  placeOfPatch(mark: number): string {
    return placeBefore(this.unused().find(({ kind, lastIndex }) => kind === "step" && lastIndex > mark)?.name);
  }

  /** Returns how steps after an unasked patch have changed, where that is too weak for a hold. */
  patchDoubts(): string[] {
    return [...this.#editedAfterPatch.values()]
      .filter(({ patch }) => this.patches.isUnasked(patch))
      .map(
        ({ patch, step }) =>
          `replays ${quoted(step)} with other code or arguments, and no longer asks for the patch \`${patch}\``,
      );
  }

  maybeReplacedBySubmit(): RecordedCall | undefined {
    return this.#submitMarks.size ? this.maybeReplacedBy(submitAt(this.mark)) : undefined;
  }

  /** Returns a divergence if the tasks of `submitWithAck` could repeat a call that the replay has passed by. */
  submitDivergence(): Divergence | undefined {
    if (!this.#submitMarks.size || !this.#unused.size) return undefined;
    const call = submitAt(this.mark);
    const inOrder = [...this.#recorded.values()].sort((a, b) => a.lastIndex - b.lastIndex);
    // A wait that is still open has not moved the mark, but the deploy check must see what lies before it.
    const reached = inOrder.findLast((old) => this.#asked.has(keyOf(old)))?.lastIndex ?? -1;
    let isInPlace = this.#submitMarks.has(-1);
    for (const old of inOrder) {
      if (this.#asked.has(keyOf(old))) {
        if (!this.#inserted.has(keyOf(old))) isInPlace = this.#submitMarks.has(old.lastIndex);
      } else if (old.lastIndex <= reached && this.#unused.has(old) && !this.#mayReplace(call, old)) {
        const isReplaced = isInPlace && REPLACEABLE.submit?.includes(old.kind) && !old.endsWithMarker;
        if (isReplaced || this.#mustBeReached(old)) return { reason: runReason(call, old), isAccepted: false };
      }
    }
    return undefined;
  }

  /**
   * Notes that a `spawnMany` has fewer items than recorded children, so the remaining items may get the wrong results.
   */
  shorten(call: PathCall): void {
    const recorded = this.#recorded.get(keyOf(call));
    if (recorded) this.#shortened.add(recorded);
  }

  /** Returns the replay position (`mark`) that applies once `call` has returned. */
  markAfter(call: PathCall): number {
    return this.isInserted(call) ? call.mark : (this.#recorded.get(keyOf(call))?.lastIndex ?? call.mark);
  }

  /** Returns the first recorded call after the log index `mark` that the handler has not made in this run. */
  firstUnused(mark: number): RecordedCall | undefined {
    for (const recorded of this.#unused) {
      if (recorded.lastIndex > mark) return recorded;
    }
    return undefined;
  }

  /**
   * Returns the first recorded call in this range of step log indexes that has not been replayed. Skips calls with a
   * placeholder entry (`again`), because they return later than its index suggests.
   */
  unusedBetween(start: number, end: number): RecordedCall | undefined {
    for (const recorded of this.#unused) {
      if (recorded.firstIndex >= start && !recorded.hasMarker) return recorded.firstIndex < end ? recorded : undefined;
    }
    return undefined;
  }

  /** Returns a recorded call that the handler has not reached, and whose effect the new `call` could repeat. */
  maybeReplacedBy(call: PathCall): RecordedCall | undefined {
    if (!this.#unused.size || this.hasEntries(call) || this.isInserted(call)) return undefined;
    const unused = this.unused();
    return REPLACEABLE[call.kind]?.flatMap((kind) => unused.find((old) => old.kind === kind) ?? [])[0];
  }

  /**
   * Returns a recorded call that has not been replayed, and that would conflict with any new call of the same kind.
   * Such a call must be reached, was recorded after a failure, or has no fingerprint of its arguments.
   */
  lastingObstacle(): RecordedCall | undefined {
    const effects = this.unused().filter((old) => hasEffect(old.kind) && !old.endsWithMarker);
    return effects.find((old) => !old.fingerprints.length || this.#followsFailure(old) || this.#mustBeReached(old));
  }

  unused(): RecordedCall[] {
    return [...this.#unused];
  }

  /**
   * Returns why a new call, or the handler's end, would diverge from the step log. Other branches may still remove the
   * cause, by making their recorded calls.
   */
  divergence(move: Move): Divergence | undefined {
    const skip = this.#skip(move);
    if (this.hasUnfitState && !skip) return { reason: UNFIT_STATE, isAccepted: this.#accepted.has(UNFIT_STATE) };
    const reason = skip?.isAccepted && move.action === "run" && this.#signalConfusion(move.call);
    if (reason) return { reason, isAccepted: false };
    const isBegunWait = move.action === "run" && move.call.kind === "wait" && this.hasEntries(move.call);
    if (isBegunWait || (skip && !skip.isAccepted)) return skip;
    return this.confusion() ?? this.#ownDivergence(move) ?? skip;
  }

  /**
   * Returns a divergence reason for each step of the running code that an interrupted attempt may have run under a
   * former name.
   */
  possibleRenames(): string[] {
    const names = this.renames.arePossible ? this.renames.running().names : [];
    return [...new Set(names)].flatMap((name) => this.#renameTo(name, false)?.reason ?? []);
  }

  followsInterruption(call: PathCall): boolean {
    return this.#reachedBefore.has(call) && !this.isInserted(call);
  }

  unprovenRename(call: PathCall): Rename | undefined {
    if (!this.renames.arePossible || !this.#hasWrittenName(call) || this.hasEntries(call)) return undefined;
    return this.#firstUnaccepted(this.renames.unproven(unnumbered(call.name), (old) => this.#hasStep(old)));
  }

  /**
   * Returns a divergence if calls would get each other's recorded results: calls of one name now have their arguments
   * or functions in another order, a `spawnMany` has lost items, or a step has changed that must not.
   */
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
    const reason = this.acceptances.hold(this.#changes());
    return reason ? { reason, isAccepted: false } : undefined;
  }

  /** Lets a call run whose divergence from the log an operator has accepted. */
  insert(call: PathCall): void {
    this.#inserted.add(keyOf(call));
    this.#giveUpReplaced(call);
  }

  /** Returns the key of the recorded arguments that match `call`, even if a deploy added or removed an argument. */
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

  *#changes(): Generator<Change> {
    for (const recorded of this.#exchanges.confused()) {
      const reason = `would confuse the calls of ${quoted(recorded)}, whose functions were recorded in another order`;
      yield changeOfFunction(reason, recorded);
    }
    for (const { patch, change } of this.#replacedAfterPatch) {
      if (this.patches.isUnasked(patch)) yield change;
    }
    yield* this.strict.found;
    yield* this.questions.changes;
  }

  #ownDivergence(move: Move): Divergence | undefined {
    if (move.action === "run") return this.#renameOf(move.call);
    return move.action === "return" ? (this.submitDivergence() ?? this.#successorDivergence()) : undefined;
  }

  /** Returns a divergence if a successor, which begins with an empty log, could repeat a call that was skipped. */
  #successorDivergence(): Divergence | undefined {
    if (!this.hasSuccessor) return undefined;
    const call = { kind: "continue", name: CONTINUE_WITH, fingerprint: "", mark: this.mark };
    const skipped = this.unused().find(
      (old) =>
        this.#mustBeReached(old) && !this.#mayReplace(call, old) && !this.#isAccepted(skipReason("return", old), old),
    );
    return skipped && { reason: runReason(call, skipped), isAccepted: false };
  }

  #renameOf(call: PathCall): Divergence | undefined {
    const wouldRun = this.#hasWrittenName(call) && call.cancelledAt === undefined && !this.hasEntries(call);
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

  /** Returns whether the call is a step whose name comes from the application. */
  #hasWrittenName(call: PathCall): boolean {
    return call.kind === "step" && !this.questions.of(call);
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
    // If `call` is already partly recorded, completing it would move the replay position past any calls that were
    // recorded after it and have not been replayed.
    const begun = this.#recorded.get(keyOf(call));
    if (begun) return begun.hasMarker ? undefined : this.firstUnused(begun.lastIndex);
    if (!this.#unused.size && !this.#doubtful.size) return undefined;
    if (this.questions.of(call) && this.isInserted(call)) return undefined;
    let accepted: RecordedCall | undefined;
    for (const skipped of this.#obstaclesTo(call)) {
      if (!this.#mayReplace(call, skipped)) return skipped;
      accepted = skipped;
    }
    return accepted;
  }

  /**
   * Returns a reason to put the task on hold even though an operator has accepted this new `ctx.wait`: it would consume
   * a new signal, while the calls after it would replay their results for an old one.
   */
  #signalConfusion(call: PathCall): string | undefined {
    if (call.kind !== "wait" || call.cancelledAt !== undefined) return undefined;
    for (const [name, signal] of this.takenSignals) {
      const old = this.#recorded.get(keyOf({ kind: "wait", name }));
      if (!old || old.lastIndex <= call.mark || this.#asked.has(keyOf(old)) || quoted(old) === quoted(call)) continue;
      const reason =
        `would take a new signal in ${quoted(call)}, and may lose it to the results recorded after ${quoted(old)}; ` +
        "roll back, or use `patched`";
      // A new `ctx.wait` for the same signal as a skipped, recorded wait is never harmless. The task stays on hold even
      // if an operator accepts the code change.
      if (`|${unnumbered(call.name)}|`.includes(`|${signal}|`)) return `${reason} (accepting has no effect)`;
      if (!this.#isAccepted(reason, old)) return reason;
    }
    return undefined;
  }

  /**
   * Yields the recorded calls that have not been replayed and conflict with the new `call`. Each keeps the task on hold
   * until an operator accepts the code change.
   */
  *#obstaclesTo(call: PathCall): Generator<RecordedCall> {
    // Reconsider the recorded calls that were presumed replaced when an operator accepted a code change. `call` may be
    // their real replacement.
    yield* this.#doubtfulWith(call.fingerprint);
    yield* this.#doubtfulWith(hashIn(call.fingerprint)).filter((old) => old.lastIndex > call.mark);
    const ahead = this.firstUnused(call.mark);
    if (ahead) yield ahead;
    if (!acts(call.kind)) return;
    const signature = signatureOf(call.fingerprint);
    yield* this.#passedBy(call).filter(
      (old) => this.#followsFailure(old) || this.#mustBeReached(old) || mayBeSame(call, signature, old),
    );
  }

  /** Returns whether skipping a recorded call holds any new effect, even one that the log shows to be another call. */
  #mustBeReached(old: RecordedCall): boolean {
    return isStrict(old) || (hasEffect(old.kind) && !old.endsWithMarker && this.patches.hasUnaskedFalse);
  }

  /** Returns whether a skipped call can hold a new call of another kind. */
  #crossesKinds(call: PathCall, old: RecordedCall): boolean {
    return acts(call.kind) && (hasChangedKind(call, old) || this.#mustBeReached(old));
  }

  /**
   * Returns whether a call with a side effect was recorded after a failure. The replay position is unreliable for such
   * a call, because a branch that the handler had abandoned may have advanced it.
   */
  #followsFailure(old: RecordedCall): boolean {
    return old.lastIndex > this.#firstFailure && hasEffect(old.kind) && !old.endsWithMarker;
  }

  #doubtfulWith(fingerprint: string): RecordedCall[] {
    return [...(this.#doubtful.get(fingerprint) ?? [])].filter((old) => !this.#asked.has(keyOf(old)));
  }

  #passedBy(call: PathCall): RecordedCall[] {
    return this.unused().filter(
      (old) =>
        old.lastIndex <= call.mark &&
        (old.kind === call.kind || this.#followsFailure(old) || this.#crossesKinds(call, old)),
    );
  }

  #mayReplace(call: PathCall, recorded: RecordedCall): boolean {
    return this.#isAccepted(runReason(call, recorded), recorded);
  }

  /**
   * Stops expecting the recorded calls that `call` may replace, now that an operator has accepted the code change. They
   * would otherwise block every later call.
   */
  #giveUpReplaced(call: PathCall): void {
    const own = [call.fingerprint, hashIn(call.fingerprint)];
    const isAccepted = (old: RecordedCall) => this.#mayReplace(call, old);
    const inserted = this.#recorded.get(keyOf(call));
    const giveUp = (old: RecordedCall, doubts: string[]) => {
      // If the accepted code still had a strict step, the call has not replaced it, and no later deploy may skip it.
      if (isStrict(old) && inserted && this.renames.hasKept(unnumbered(old.name), old.firstIndex, inserted.firstIndex))
        return;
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

/** A withdrawal is held like an effect. A skipped one holds no other call, since it cannot be repeated. */
function acts(kind: string): boolean {
  return hasEffect(kind) || kind === "withdraw";
}

/** Returns the word before a recorded call's name in a message. A withdrawal needs one: it has the name of a `defer`. */
export function shownKind(kind: string): string {
  return kind === "withdraw" ? "withdraw " : "";
}

function changeOfFunction(reason: string, { name, firstIndex, calledWith = "" }: RecordedCall): Change {
  return changeOf(reason, firstIndex, name, signatureOf(calledWith).target);
}

function submitAt(mark: number): PathCall {
  return { kind: "submit", name: SUBMIT_WITH_ACK, fingerprint: "", mark };
}

/** Whether a step, spawn or `defer` has the name of a recorded one of another kind. */
function hasChangedKind(call: PathCall, old: RecordedCall): boolean {
  const haveEffects = hasEffect(old.kind) && hasEffect(call.kind);
  return haveEffects && old.kind !== call.kind && unnumbered(old.name) === unnumbered(call.name);
}

/** Whether a new call may be a recorded one that was renamed and moved. */
function mayBeSame(call: PathCall, signature: Signature, old: RecordedCall): boolean {
  if (old.kind !== call.kind) {
    const hasSameArguments = !!old.fingerprint && hashIn(old.fingerprint) === hashIn(call.fingerprint);
    return hasChangedKind(call, old) && (!old.endsWithMarker || hasSameArguments);
  }
  // If the recorded call has no result (`again`), require an equal fingerprint: after a retry, even unchanged code may
  // reach that call much later, or never.
  if (old.endsWithMarker) return old.fingerprints.includes(call.fingerprint);
  old.signatures ??= old.fingerprints.map(signatureOf);
  return !old.signatures.length || old.signatures.some((known) => !areDifferent(known, signature));
}

export function skipReason(action: string, unreached: RecordedCall, kind = shownKind(unreached.kind)): string {
  return `would ${action}, but has not reached its recorded ${kind}${quoted(unreached)}`;
}

function runReason(call: PathCall, unreached: RecordedCall): string {
  const differsInKind = call.kind !== unreached.kind && quoted(call) === quoted(unreached);
  const verb = call.kind === "withdraw" ? "withdraw" : "run";
  return skipReason(`${verb} ${quoted(call)}`, unreached, differsInKind ? `${unreached.kind} ` : undefined);
}

function setIn<T>(sets: Map<string, Set<T>>, key: string): Set<T> {
  const set = sets.get(key) ?? new Set();
  sets.set(key, set);
  return set;
}

/**
 * Quotes a call's name without its number, such as `#2`, so that tasks that diverge in different iterations of a loop
 * report the same reason.
 */
export function quoted({ name }: { name: string }): string {
  return `\`${unnumbered(name)}\``;
}

export function unnumbered(name: string): string {
  return name.replace(USE_NUMBER, "");
}

function keyOf({ kind, name }: { kind: string; name: string }): string {
  return `${kind} ${name}`;
}

function argumentsOf(call: PathCall | RecordedCall): string {
  return `${call.kind} ${hashIn(call.fingerprint)} ${quoted(call)}`;
}
