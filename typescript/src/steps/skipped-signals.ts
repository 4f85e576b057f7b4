// Remembers which signals a wait has skipped for their type, since they may fit after a deploy. It does no I/O.

import type { LogEntry, NewStep } from "../transport/wire.js";
import { encode } from "../values/codec.js";

export const SKIP_ENTRY_NAME = "skipped signal";
/** The most skips that a task records, so that a sender of bad signals cannot fill the handler's half of the log. */
const RECORDED_MAX = 100;

/** A signal is identified by its name, its number and its time, because an operator's retry may renumber signals. */
export class SkippedSignals {
  readonly #recorded = new Set<string>();

  /** Reads the fields of an entry that records a skip. */
  add({ signal, number, at }: Record<string, unknown>): void {
    this.#recorded.add(JSON.stringify([signal, number, at]));
  }

  has({ name, at }: LogEntry, number: number): boolean {
    return this.#recorded.has(JSON.stringify([name, number, at]));
  }

  /** Returns the entry that records a skip, or undefined if none is to be written. */
  newEntry(signal: LogEntry, number: number): NewStep | undefined {
    if (this.has(signal, number) || this.#recorded.size >= RECORDED_MAX) return undefined;
    return { tag: "again", name: SKIP_ENTRY_NAME, value: encode({ signal: signal.name, number, at: signal.at }) };
  }
}
