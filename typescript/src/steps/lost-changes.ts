// Finds the strict calls that would run on state which a replayed strict call has changed. It does no I/O.
//
// A replay returns a step's value, but does not repeat what the step did to its inputs. If it has taken its item from
// an array, the next call would take that item again, under another key. If it has marked an order as paid, the handler
// would charge again. A try that changes its inputs therefore records how they were before.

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
  return size > 0 && Symbol.iterator in (Object(value) as object);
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

/** A call that has a result, and has changed its inputs. */
export interface Replayed {
  entryIndex: number;
  /** It is equal to that of the calls from which nothing but those changes tells it apart. */
  likeness: string;
  /** Returns whether an input is made anew in each delivery. */
  isLocal: (input: string) => boolean;
  /** Returns the present state of the inputs that are data. It is missing if the changes are only assumed. */
  dataNow?: () => State;
}

/** A part as it was before a replayed call has changed it. */
interface Stale {
  call: Replayed;
  part: Part;
}

/** The parts that are as they were before a replayed call has changed them. */
export class LostChanges {
  readonly #taken = new Map<string, Stale[]>();
  readonly #changed = new Map<string, Stale[]>();
  /** The calls whose changes the handler may still miss. */
  readonly #open = new Map<Replayed, Changes>();

  get isEmpty(): boolean {
    return !this.#taken.size && !this.#changed.size;
  }

  add(call: Replayed, state: State, changes: Changes): void {
    const note = (byDigest: Map<string, Stale[]>, digest: string, part: Part) => {
      if (!byDigest.get(digest)?.push({ call, part })) byDigest.set(digest, [{ call, part }]);
    };
    for (const part of state.values()) if (changes.taken.includes(part.digest)) note(this.#taken, part.digest, part);
    for (const located of staleIn(state, changes)) {
      note(this.#changed, digestAt(located), located[1]);
      this.#open.set(call, changes);
    }
  }

  /** Returns the entry of a replayed call without whose changes this one must not run. */
  missedBy(likeness: string, state: State): number | undefined {
    for (const { digest, value } of state.values()) {
      const taker = this.#taken.get(digest)?.find(({ part }) => part.value === value);
      if (taker) return taker.call.entryIndex;
    }
    const isAlike = ({ call, part }: Stale) => call.likeness === likeness && call.isLocal(part.inputName);
    return (this.firstWithStaleData() ?? this.#changersOf(state).find(isAlike)?.call)?.entryIndex;
  }

  /** Returns whether a call has both items and a part whose change is lost, which may be its position among them. */
  mayMatterTo(state: State): boolean {
    return [...state.values()].some(hasItems) && this.#changersOf(state).length > 0;
  }

  /**
   * Returns a replayed call whose change to the handler's data is lost. The handler may have chosen a call or its amount
   * by such data. It is safe if it has made the change itself.
   */
  firstWithStaleData(): Replayed | undefined {
    for (const [call, changes] of this.#open) {
      const stale = call.dataNow ? staleIn(call.dataNow(), changes) : [];
      if ([...new Set(stale.map(([, part]) => part.inputName))].some(call.isLocal)) return call;
      this.#open.delete(call);
    }
    return undefined;
  }

  #changersOf(state: State): Stale[] {
    return [...state].flatMap(
      (located) =>
        this.#changed.get(digestAt(located))?.filter(({ part }) => part.inputValue === located[1].inputValue) ?? [],
    );
  }
}

function staleIn(state: State, changes: Changes): Located[] {
  return [...state].filter((located) => changes.changed[located[1].inputName]?.includes(digestAt(located)));
}
