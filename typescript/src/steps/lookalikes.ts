// Checks that a replay makes its *lookalikes* in their recorded order. It does no I/O.
//
// Lookalikes are strict calls that have the same name and fingerprint, but other hidden inputs. A replay in another
// order would give one the result of the other, and run that one again. Each start therefore records a digest of every
// hidden input. Where those cannot tell the calls apart, a replay by the same code is trusted to keep their order.

import { type Change, changeOf } from "./acceptances.js";
import { differing, type Hidden, SOURCE } from "./hidden-inputs.js";
import type { EarlierUse } from "./strict.js";

export const REMEDY = "pass a named function, and add an id to its arguments";

export interface Member {
  numbered: string;
  hidden: Hidden;
  /** What the log had of this call when it began. */
  earlier: EarlierUse | undefined;
  /** The hidden inputs that must be as recorded, like arguments, but are not. */
  fixed: string[];
}

/** The strict calls of one delivery that have the same name and fingerprint. */
export class Lookalikes {
  readonly #members: Member[] = [];
  readonly #varying = new Set<string>();
  #afterLatest: Hidden = new Map();
  /** The calls by their digests of the varying inputs, and those digests that stand for different calls. */
  readonly #byDigests = new Map<string, Member[]>();
  readonly #indistinct = new Set<string>();
  /** The calls that were recorded as ordinary steps. Their order matters only once a new call would run. */
  readonly #ordinary: Member[] = [];

  /** `code` returns the digest of the running code. */
  constructor(
    private readonly name: string,
    private readonly code: () => string,
  ) {}

  /** Notes a call. Returns the changes that it reveals, also in earlier calls. */
  add(member: Member): Change[] {
    const known = this.#varying.size;
    const differences = this.#members.length ? differing(this.#afterLatest, member.hidden) : [];
    for (const name of [...(member.earlier?.varies ?? []), ...differences]) this.#varying.add(name);
    this.#afterLatest = member.hidden;
    this.#members.push(member);
    let unchecked = [member];
    if (this.#varying.size > known) {
      unchecked = this.#members;
      this.#byDigests.clear();
      this.#indistinct.clear();
      this.#ordinary.length = 0;
    }
    const changes = this.#varying.size ? unchecked.flatMap((each) => this.#check(each)) : [];
    // The first call cannot know in what later ones will differ.
    if (this.#members.length === 1 || !this.#varying.size) changes.push(...this.#changedFixed(member));
    if (!member.earlier) changes.push(...this.#ordinary.splice(0).flatMap((each) => this.#unknownOrder(each)));
    return changes;
  }

  /** Notes the inputs of the latest call as its function has left them. */
  noteTry(hidden: Hidden): void {
    this.#afterLatest = hidden;
  }

  /** Returns what the start of a call records. */
  startFields(hidden: Hidden): object {
    const captured = Object.fromEntries([...hidden].map(([name, { digest }]) => [name, digest]));
    return { code: this.code(), captured, ...(this.#varying.size ? { varies: [...this.#varying].sort() } : {}) };
  }

  #check(member: Member): Change[] {
    const digests = this.#tellingDigests(member);
    const equals = this.#byDigests.get(digests) ?? [];
    this.#byDigests.set(digests, equals);
    equals.push(member);
    const changes: Change[] = [];
    const wasIndistinct = this.#indistinct.has(digests);
    const [first = member] = equals;
    if (wasIndistinct || differing(first.hidden, member.hidden).some((name) => this.#varying.has(name))) {
      const unproven = (wasIndistinct ? [member] : equals).filter(({ earlier }) => earlier?.isStrict);
      changes.push(...unproven.flatMap((each) => (this.#hasSameCode(each) ? [] : this.#unknownOrder(each))));
      this.#indistinct.add(digests);
    }
    const { earlier } = member;
    if (earlier && !earlier.isStrict) this.#ordinary.push(member);
    if (!earlier?.isStrict) return changes;
    if (!earlier.captured) return [...changes, ...this.#unknownOrder(member)];
    const changed = [...this.#varying].filter((name) => (earlier.captured?.[name] ?? "") !== digestOf(member, name));
    return [...changes, ...changed.flatMap((name) => this.#otherInput(member, name))];
  }

  /** A number may be a position in a global array, which only the code shows. */
  #tellingDigests(member: Member): string {
    const isTelling = (name: string) => typeof member.hidden.get(name)?.value !== "number";
    return [...this.#varying].map((name) => (isTelling(name) ? digestOf(member, name) : "")).join();
  }

  #hasSameCode({ earlier }: Member): boolean {
    return !!earlier?.code && earlier.code === this.code();
  }

  #changedFixed(member: Member): Change[] {
    const recorded = member.earlier?.captured;
    if (!recorded) return [];
    if (recorded[SOURCE] === digestOf(member, SOURCE) && member.fixed.every((name) => name in recorded))
      return member.fixed.flatMap((name) => this.#otherInput(member, name));
    // An edit or a minifier may have renamed the variables, so a value counts only if it has replaced another.
    const digests = [...member.hidden.values()].map(({ digest }) => digest);
    const hasLostValue = Object.entries(recorded).some(
      ([name, digest]) => name !== SOURCE && !digests.includes(digest),
    );
    const added = member.fixed.filter((name) => !Object.values(recorded).includes(digestOf(member, name)));
    return hasLostValue ? added.flatMap((name) => this.#otherInput(member, name)) : [];
  }

  #otherInput(member: Member, name: string): Change[] {
    const reason = `would call the strict step \`${this.name}\` with another closure or object than it has recorded`;
    return member.earlier
      ? [changeOf(reason, member.earlier.index, member.numbered, name, digestOf(member, name))]
      : [];
  }

  #unknownOrder({ earlier, numbered }: Member): Change[] {
    const reason =
      `would rely on the order of the calls of the strict step \`${this.name}\`, ` +
      `which differ only in a closure or object; ${REMEDY}`;
    // An acceptance covers this code, and so also the calls that the task reaches after a wait.
    return earlier ? [changeOf(reason, earlier.index, this.code() ? this.name : numbered, this.code())] : [];
  }
}

function digestOf(member: Member, name: string): string {
  return member.hidden.get(name)?.digest ?? "";
}
