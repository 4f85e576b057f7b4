// Tracks which deferred tasks of a step log are armed, and which have been withdrawn. It does no I/O.

import type { LogEntry } from "../transport/wire.js";
import { unnumbered } from "./path.js";

type Entry = Pick<LogEntry, "tag" | "name" | "index" | "fingerprint" | "topic" | "on" | "withdraws">;

export function isUseOf(name: string, numbered: string): boolean {
  return numbered === name || unnumbered(numbered) === name;
}

export class Deferrals {
  /** The entries whose tasks are not withdrawn, including those that were inherited or that a retry has kept. */
  armed: Entry[] = [];
  /** For each name without a number, the highest index among the `defer` calls that have returned in this run. */
  readonly #returned = new Map<string, number>();

  constructor(entries: readonly Entry[] = []) {
    for (const entry of entries) this.add(entry);
  }

  /** Reads the next log entry. */
  add(entry: Entry): void {
    if (entry.on?.length) this.armed.push(entry);
    if (!entry.withdraws) return;
    const names = new Set(entry.withdraws);
    this.armed = this.armed.filter(({ name }) => !names.has(name));
  }

  /** Notes that the `defer` call whose entry has this index has returned to the handler. */
  returned(name: string, index: number): void {
    this.#returned.set(unnumbered(name), Math.max(index, this.#returned.get(unnumbered(name)) ?? -1));
  }

  /** Returns whether the handler has passed a `defer` of this name whose entry comes after `index`. */
  hasReturnedAfter(name: string, index: number): boolean {
    return (this.#returned.get(unnumbered(name)) ?? -1) > index;
  }

  /**
   * Returns whether a `ctx.defer` call adds to the deferred tasks inherited from a predecessor instead of replacing
   * one. It does if it has the same name as some of them, but different data.
   */
  addsToInherited(name: string, fingerprint: string): boolean {
    const inherited = this.armed.filter((entry) => entry.tag === "void" && entry.name === name && entry.fingerprint);
    return inherited.length > 0 && inherited.every((entry) => entry.fingerprint !== fingerprint);
  }
}
