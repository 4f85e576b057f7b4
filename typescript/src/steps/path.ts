// Decides whether a replay still follows the path that its log has recorded. It has no clock and does no I/O.
//
// The rules and the texts of the reasons are those of the Python package.

import { isReordered } from "./fingerprint.js";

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

/** What the handler is about to do. */
export type Move = { action: "run"; call: PathCall } | { action: "return" | "fail"; mark: number };

/** The entries of one call. */
export interface RecordedCall {
  kind: string;
  name: string;
  firstIndex: number;
  lastIndex: number;
  /** That of its last entry. */
  fingerprint: string;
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
  /** By fingerprint, the calls that were given up for an accepted one with other arguments. */
  readonly #doubtful = new Map<string, RecordedCall>();
  /** For each accepted reason, the number of entries before its last acceptance. */
  readonly #accepted = new Map<string, number>();

  /** Adds a worker's entry. Call it once for each, in the order of the log. */
  add(tag: string, name: string, entry: { index: number; fingerprint?: string; is_inserted?: boolean }): void {
    const kind = KINDS_BY_TAG.get(tag);
    if (!kind) return;
    const { index, fingerprint = "" } = entry;
    const key = keyOf({ kind, name });
    const earlier = this.#recorded.get(key);
    const recorded = earlier ?? { kind, name, firstIndex: index, lastIndex: index, fingerprint };
    recorded.lastIndex = index;
    this.#recorded.set(key, recorded);
    if (this.#asked.has(key)) return;

    this.replayLength = index + 1;
    this.#unused.add(recorded);
    if (entry.is_inserted) this.#inserted.add(key);
    if (!fingerprint) return;
    // The arguments of earlier tries stay, because each may have had its effect.
    recorded.fingerprint = fingerprint;
    const equals = this.#byArguments.get(argumentsOf(recorded)) ?? new Set();
    this.#byArguments.set(argumentsOf(recorded), equals.add(recorded));
  }

  addAcceptance(reason: string, entriesBefore: number): void {
    this.#accepted.set(reason, entriesBefore);
  }

  hasEntries(call: PathCall): boolean {
    return this.#recorded.has(keyOf(call));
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
      // A join would give each item the result of another.
      if (isReordered(recorded.fingerprint, call.fingerprint)) this.#mismatches.add(argumentsOf(recorded));
      if (this.isInserted(call)) this.#giveUpReplaced(call);
    }
    const equals = call.fingerprint && this.#byArguments.get(argumentsOf(call));
    if (!equals) return;
    const isMatched = recorded && (!recorded.fingerprint || equals.delete(recorded));
    if (!isMatched) this.#mismatches.add(argumentsOf(call));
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

  unused(): RecordedCall[] {
    return [...this.#unused];
  }

  /** Returns why a move would leave the path. Other branches may still remove the cause, by asking for their entries. */
  divergence(move: Move): Divergence | undefined {
    const skip = this.#skip(move);
    const isBegunWait = move.action === "run" && move.call.kind === "wait" && this.hasEntries(move.call);
    if (isBegunWait || (skip && !skip.isAccepted)) return skip;
    return this.confusion() ?? skip;
  }

  /** Finds a call and an entry with equal names and arguments, of which neither was matched with its equal. */
  confusion(): Divergence | undefined {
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

  #skip(move: Move): Divergence | undefined {
    const call = move.action === "run" ? move.call : undefined;
    const unreached = move.action === "run" ? this.#skippedBy(move.call) : this.firstUnused(move.mark);
    if (!unreached || unreached.firstIndex >= (call?.cancelledAt ?? Infinity)) return undefined;
    const reason = skipReason(call ? `run ${quoted(call)}` : move.action, unreached);
    return { reason, isAccepted: this.#isAccepted(reason, unreached) };
  }

  #skippedBy(call: PathCall): RecordedCall | undefined {
    // The end of a call that has begun would move the mark past the unused calls after its beginning.
    const begun = this.#recorded.get(keyOf(call));
    if (begun) return this.firstUnused(begun.lastIndex);
    // The accepted call may have been an addition, and this one the rename.
    const doubtful = this.#doubtful.get(call.fingerprint);
    const isSkipped = doubtful && doubtful.lastIndex > call.mark && !this.#asked.has(keyOf(doubtful));
    return isSkipped && !this.#mayReplace(call, doubtful) ? doubtful : this.firstUnused(call.mark);
  }

  #mayReplace(call: PathCall, recorded: RecordedCall): boolean {
    return this.#isAccepted(skipReason(`run ${quoted(call)}`, recorded), recorded);
  }

  /** The old entry of a renamed step must not hold each call after it. */
  #giveUpReplaced(call: PathCall): void {
    for (const recorded of this.#unused) {
      if (recorded.lastIndex <= call.mark || recorded.kind !== call.kind || !this.#mayReplace(call, recorded)) continue;
      this.#unused.delete(recorded);
      const { fingerprint } = recorded;
      if (fingerprint && fingerprint !== call.fingerprint) this.#doubtful.set(fingerprint, recorded);
      return;
    }
  }

  #isAccepted(reason: string, { firstIndex }: RecordedCall): boolean {
    return firstIndex < (this.#accepted.get(reason) ?? 0);
  }
}

export function skipReason(action: string, unreached: RecordedCall): string {
  return `would ${action}, but has not reached its recorded ${quoted(unreached)}`;
}

/** Leaves out the use number, so that tasks at different rounds of a loop have the same reason. */
function quoted({ name }: { name: string }): string {
  return `\`${name.replace(/#\d+$/, "")}\``;
}

function keyOf({ kind, name }: { kind: string; name: string }): string {
  return `${kind} ${name}`;
}

function argumentsOf(call: PathCall | RecordedCall): string {
  return `${call.kind} ${call.fingerprint} ${quoted(call)}`;
}
