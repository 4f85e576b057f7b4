// Combines the chunks that a handler emits into records.

import { byteLength } from "./codec.js";
import type { NewOutput } from "./wire.js";

/** The limit of a record, and so of a chunk. */
export const RECORD_LEN_MAX = 256 << 10;
const BUFFERED_LEN_MAX = 1 << 20;

export interface BufferedRecord {
  output: NewOutput;
  length: number;
}

export class OutputBuffer {
  #records: BufferedRecord[] = [];
  /** The record that takes the next chunk of each part. */
  readonly #open = new Map<string, BufferedRecord>();
  readonly #begun = new Set<string>();
  #length = 0;

  get isEmpty(): boolean {
    return !this.#records.length;
  }

  get isFull(): boolean {
    return this.#length >= BUFFERED_LEN_MAX;
  }

  /** Adds a JSON text. A delivery's first record of a part replaces what earlier deliveries have emitted there. */
  add(part: string, chunk: string): void {
    // The separator counts, so that tiny chunks cannot make a request much larger than their sum.
    const length = byteLength(chunk) + 1;
    let record = this.#open.get(part);
    if (!record || record.length + length > RECORD_LEN_MAX) {
      record = { output: { part, begin: !this.#begun.has(part), chunks: [] }, length: 0 };
      this.#records.push(record);
      this.#open.set(part, record);
      this.#begun.add(part);
    }
    record.output.chunks.push(chunk);
    record.length += length;
    this.#length += length;
  }

  /** Removes the oldest record if `fits` accepts its length. */
  take(fits: (length: number) => boolean): NewOutput | undefined {
    const [record] = this.#records;
    if (!record || !fits(record.length)) return undefined;
    this.#records.shift();
    this.#length -= record.length;
    if (this.#open.get(record.output.part) === record) this.#open.delete(record.output.part);
    return record.output;
  }

  clear(): void {
    this.#records = [];
    this.#open.clear();
    this.#length = 0;
  }
}
