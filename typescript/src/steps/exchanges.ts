// Detects steps of one name that have exchanged their functions, where their arguments do not show it. It does no I/O.

import { hashIn, hasOtherTarget } from "./fingerprint.js";

export class Exchanges<Entry> {
  /** The recorded steps that a call with another function has taken, by fingerprint and name. */
  readonly #displaced = new Map<string, Entry[]>();
  /** The fingerprints and names of the calls that did not get an entry of their own. */
  readonly #unmatched = new Set<string>();
  readonly #exchanged = new Set<string>();

  get arePossible(): boolean {
    return this.#displaced.size > 0;
  }

  /** Notes a call that has taken `entry`, whose tries have the fingerprints `recorded`. `name` has no number. */
  replayed(name: string, fingerprint: string, entry: Entry, recorded: readonly string[]): void {
    for (const old of new Set(recorded)) {
      if (!hasOtherTarget(old, fingerprint) || !["", hashIn(fingerprint)].includes(hashIn(old))) continue;
      const identity = `${old} ${name}`;
      const entries = this.#displaced.get(identity) ?? [];
      entries.push(entry);
      this.#displaced.set(identity, entries);
      this.#compare(identity);
    }
    if (recorded.length && !recorded.includes(fingerprint)) this.began(name, fingerprint);
  }

  /** Notes a call that has no entry of its own. */
  began(name: string, fingerprint: string): void {
    const identity = `${fingerprint} ${name}`;
    this.#unmatched.add(identity);
    this.#compare(identity);
  }

  *confused(): Generator<Entry> {
    for (const identity of this.#exchanged) yield* this.#displaced.get(identity) ?? [];
  }

  #compare(identity: string): void {
    if (this.#unmatched.has(identity) && this.#displaced.has(identity)) this.#exchanged.add(identity);
  }
}
