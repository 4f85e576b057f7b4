// Ties an operator's acceptance to the changes that it has let pass, so that it covers no later edit. It does no I/O.
//
// An acceptance names only a reason, which is the same for every task and every edit. The first delivery that relies on
// it therefore records the changes that it has found, and that uses the acceptance up.

import { sha256 } from "./fingerprint.js";

export const ACCEPTED_ENTRY_NAME = "accepted changes";
const DIGITS = 16;

/** A difference between a call and its entries, which holds the task until it is accepted. */
export interface Change {
  reason: string;
  /** The index of the last entry that it concerns. An earlier acceptance does not count. */
  index: number;
  digest: string;
}

/** The value of the entry: the digests of the changes, by reason. */
export interface AcceptedChanges {
  changes: Record<string, string[]>;
}

/** Returns a change. `details` tell it from others with the same reason. */
export function changeOf(reason: string, index: number, ...details: string[]): Change {
  return { reason, index, digest: sha256(details.join("\n")).slice(0, DIGITS) };
}

export class Acceptances {
  readonly #recorded = new Set<string>();
  /** For each reason, the index of the entry that has used its acceptance. Only a later acceptance counts. */
  readonly #usedAt = new Map<string, number>();

  /** `accepted` has the number of entries before the last acceptance of each reason. */
  constructor(private readonly accepted: ReadonlyMap<string, number>) {}

  /** Reads the fields of an entry that records accepted changes. */
  add({ changes }: Record<string, unknown>, index: number): void {
    for (const [reason, digests] of Object.entries(Object(changes) as Record<string, unknown>)) {
      if (Array.isArray(digests)) this.#use(reason, digests.map(String), index);
    }
  }

  /** Returns the reason of the first change that no acceptance covers. */
  hold(changes: Iterable<Change>): string | undefined {
    for (const change of changes) {
      if (!this.#isRecorded(change) && !this.#isAccepted(change)) return change.reason;
    }
    return undefined;
  }

  /** Uses up the acceptances on which these changes rely. Returns the value of the entry to record, if there are any. */
  useFor(changes: Iterable<Change>): AcceptedChanges | undefined {
    const byReason: Record<string, string[]> = {};
    for (const change of changes) {
      if (!this.#isRecorded(change) && this.#isAccepted(change)) (byReason[change.reason] ??= []).push(change.digest);
    }
    const used = Object.entries(byReason);
    for (const [reason, digests] of used) this.#use(reason, digests, this.accepted.get(reason) ?? 0);
    return used.length ? { changes: byReason } : undefined;
  }

  #use(reason: string, digests: string[], index: number): void {
    for (const digest of digests) this.#recorded.add(`${digest} ${reason}`);
    this.#usedAt.set(reason, index);
  }

  #isRecorded({ reason, digest }: Change): boolean {
    return this.#recorded.has(`${digest} ${reason}`);
  }

  #isAccepted({ reason, index }: Change): boolean {
    return (this.accepted.get(reason) ?? 0) > Math.max(index, this.#usedAt.get(reason) ?? 0);
  }
}
