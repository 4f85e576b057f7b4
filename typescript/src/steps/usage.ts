// Estimates how much of its limits a step log has used.

import type { Content } from "../transport/wire.js";
import { byteLength } from "../values/codec.js";

export const ENTRIES_MAX = 10_000;
export const LOG_LEN_MAX = 64 << 20;
const WARNING_PERCENT = 80;
const WARNING_INTERVAL_PERCENT = 5;

export class LogUsage {
  /**
   * The highest warning threshold that the step log has passed, in percent of its limits, or 0. It is updated only when
   * a worker appends an entry, not when a signal arrives.
   */
  warningLevel = 0;
  #entries = 0;
  #bytes = 0;
  #signalBytes = 0;

  addSignal(value: Content | undefined): void {
    const length = lengthOf(value);
    this.#entries++;
    this.#bytes += length;
    this.#signalBytes += length;
  }

  addOutcome(value: Content | undefined): void {
    this.#bytes += lengthOf(value);
  }

  /** Counts a step log entry. A spawn counts extra entries: one for the broker's confirmation, and one per child. */
  addRecorded(children: number, value: Content | undefined): void {
    this.#entries += children ? 2 + children : 1;
    this.#bytes += lengthOf(value);
    // Signals may use only half of the log's byte limit.
    const bytes = Math.max(this.#bytes, 2 * this.#signalBytes);
    const percent = Math.floor(Math.max((100 * this.#entries) / ENTRIES_MAX, (100 * bytes) / LOG_LEN_MAX));
    if (percent >= WARNING_PERCENT) this.warningLevel = percent - (percent % WARNING_INTERVAL_PERCENT);
  }

  warning(task: string): string {
    return `the step log of task ${task} is nearly full (${this.warningLevel} %); start a new one with ctx.continueWith`;
  }
}

/** Returns the length of a value in bytes, without decoding it. */
export function lengthOf(value: Content | undefined): number {
  const { text, base64 = "" } = value ?? {};
  if (text !== undefined) return byteLength(text);
  const padding = Number(base64.endsWith("=")) + Number(base64.endsWith("=="));
  return (3 * base64.length) / 4 - padding;
}
