// Finds the strict calls that would run on state which a replayed strict call has changed. It does no I/O.
//
// A replay returns a step's value, but does not repeat what the step did to its inputs. If it has taken its item from
// an array, the next call would take that item again, under another key. A try that changes its inputs therefore
// records how they were before.

import { ITERATOR, type Part, shortDigest, type State } from "./input-state.js";

export const CHANGES_ENTRY_NAME = "changed inputs";

/** What the tries of a call have changed, by the digests from before. */
export interface Changes {
  /** For each input, the digests of its changed parts with their paths. */
  changed: Record<string, string[]>;
  /** The digests of the collections and iterators that have lost an item. */
  taken: string[];
}

type Located = [path: string, part: Part];

export function changesBetween(before: State, after: State): Changes | undefined {
  const changed = [...before].filter(([path, part]) => after.get(path)?.digest !== part.digest);
  const shrunk = changed.filter(([path, part]) => (after.get(path)?.size ?? Infinity) < part.size);
  return changesOf(before, changed, shrunk);
}

/** Returns what an interrupted try may have changed: all `hidden` inputs, if they have any items. */
export function possibleChanges(before: State, hidden: readonly string[]): Changes | undefined {
  const parts = [...before].filter(([, part]) => hidden.includes(part.inputName));
  return changesOf(before, parts.some(([, part]) => hasItems(part)) ? parts : [], []);
}

/** The fields of a plain object are no items. */
function hasItems({ size, value }: Part): boolean {
  return size > 0 && Symbol.iterator in Object(value);
}

function changesOf(before: State, changed: Located[], shrunk: Located[]): Changes | undefined {
  const iterators = [...before].filter(([, part]) => part.digest === ITERATOR);
  if (!changed.length && !iterators.length) return undefined;
  const byInput: Record<string, string[]> = {};
  for (const located of [...changed, ...iterators]) (byInput[located[1].inputName] ??= []).push(digestAt(located));
  return { changed: byInput, taken: [...new Set([...shrunk, ...iterators].map(([, part]) => part.digest))] };
}

function digestAt([path, part]: Located): string {
  return shortDigest(`${path} ${part.digest}`);
}

export class RecordedChanges {
  readonly byStep = new Map<string, Changes>();

  /** Reads the fields of an entry that records changes. */
  add({ step, changed, taken }: Record<string, unknown>): void {
    const changes = this.byStep.get(String(step)) ?? { changed: {}, taken: [] };
    this.byStep.set(String(step), changes);
    for (const [name, digests] of Object.entries(Object(changed) as object))
      changes.changed[name] = [...textsIn(changes.changed[name]), ...textsIn(digests)];
    changes.taken.push(...textsIn(taken));
  }
}

function textsIn(value: unknown): string[] {
  return Array.isArray(value) ? value.map(String) : [];
}

/** A part as it was before a replayed call has changed it. */
interface Stale {
  entryIndex: number;
  likeness: string;
  /** The collection that has lost an item, or else the input that has changed. */
  owner: unknown;
}

/**
 * The parts that are as they were before a replayed call has changed them. A call's *likeness* is equal to that of the
 * calls from which nothing but those changes tells it apart.
 */
export class LostChanges {
  readonly #taken = new Map<string, Stale[]>();
  readonly #changed = new Map<string, Stale[]>();

  get isEmpty(): boolean {
    return !this.#taken.size && !this.#changed.size;
  }

  /** Notes a call whose result is the entry `entryIndex`. */
  add(entryIndex: number, likeness: string, state: State, changes: Changes): void {
    const note = (byDigest: Map<string, Stale[]>, digest: string, owner: unknown) =>
      byDigest.set(digest, [...(byDigest.get(digest) ?? []), { entryIndex, likeness, owner }]);
    for (const [path, part] of state) {
      if (changes.taken.includes(part.digest)) note(this.#taken, part.digest, part.value);
      const digest = digestAt([path, part]);
      if (changes.changed[part.inputName]?.includes(digest)) note(this.#changed, digest, part.inputValue);
    }
  }

  /** Returns the entry of a replayed call whose item this call would take again. */
  repeatedBy(likeness: string, state: State): number | undefined {
    for (const { digest, value } of state.values()) {
      const taker = this.#taken.get(digest)?.find(({ owner }) => owner === value);
      if (taker) return taker.entryIndex;
    }
    return this.#changersOf(state).find((stale) => stale.likeness === likeness)?.entryIndex;
  }

  /** Returns whether a call has both items and a part whose change is lost, which may be its position among them. */
  mayMatterTo(state: State): boolean {
    return [...state.values()].some(hasItems) && this.#changersOf(state).length > 0;
  }

  #changersOf(state: State): Stale[] {
    return [...state].flatMap(
      (located) => this.#changed.get(digestAt(located))?.filter(({ owner }) => owner === located[1].inputValue) ?? [],
    );
  }
}
