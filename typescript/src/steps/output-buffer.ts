// Combines the chunks that a handler emits into records.

import type { NewOutput } from "../transport/wire.js";
import { byteLength } from "../values/codec.js";
import { mayEndInHalf, rejoin } from "../values/surrogates.js";

/** The size limit of an output record in bytes, and so of a single chunk. */
export const RECORD_LEN_MAX = 256 << 10;
const BUFFERED_LEN_MAX = 1 << 20;
/** The broker's limits on the whole output of a task. */
export const OUTPUT_LEN_MAX = 64 << 20;
export const OUTPUT_RECORDS_MAX = 100_000;
/** The maximum framing overhead, in bytes, that the broker counts for each output chunk and each output record. */
const CHUNK_FRAMING = 4;
const RECORD_FRAMING = 9;

/** The step that emitted an output chunk, such as `fetch#2`, or undefined for code outside any step. */
export type Emitter = string | undefined;

export interface BufferedRecord {
  output: NewOutput;
  length: number;
  emitters: Set<Emitter>;
}

export class OutputBuffer {
  readonly #records: BufferedRecord[] = [];
  /** For each named output part, the buffered record to which its next chunk is appended. */
  readonly #open = new Map<string, BufferedRecord>();
  /**
   * The named output parts that this delivery has written to. Each maps to a step if only that step has written to it.
   */
  readonly #begun = new Map<string, Emitter>();
  /** By part: the first half of a surrogate pair, which waits for the next chunk. */
  readonly #halves = new Map<string, string>();
  #length = 0;
  /**
   * The bytes left within the task's output limit. This is an upper bound: the broker also counts earlier deliveries.
   */
  #lengthLeft = OUTPUT_LEN_MAX;
  #recordsLeft = OUTPUT_RECORDS_MAX;

  get isEmpty(): boolean {
    return !this.#records.length;
  }

  get isFull(): boolean {
    return this.#length >= BUFFERED_LEN_MAX;
  }

  /**
   * Buffers a JSON chunk, unless it would exceed the task's output limits. The first record written to a named output
   * part replaces what earlier deliveries of the task have written to that part.
   */
  add(part: string, chunk: string, emitter: Emitter): boolean {
    const held = this.#halves.get(part) ?? "";
    if (!held && !mayEndInHalf(chunk)) return this.#append(part, chunk, emitter);
    this.#halves.delete(part);
    if (!chunk.startsWith('"'))
      return (!held || this.#appendText(part, held, emitter)) && this.#append(part, chunk, emitter);
    const { texts, half } = rejoin(held, JSON.parse(chunk) as string);
    if (half) this.#halves.set(part, half);
    return texts.every((text) => this.#appendText(part, text, emitter));
  }

  /** Buffers the lone high surrogates that were held back in case a later chunk completed their pair. */
  releaseHalves(): void {
    for (const [part, half] of this.#halves) this.#appendText(part, half, undefined);
    this.#halves.clear();
  }

  /**
   * Appends a string as an output chunk. Rejoining a split surrogate pair cannot make the chunk too large, because in
   * JSON the whole pair is shorter than the escaped lone surrogate.
   */
  #appendText(part: string, text: string, emitter: Emitter): boolean {
    return this.#append(part, JSON.stringify(text), emitter);
  }

  #append(part: string, chunk: string, emitter: Emitter): boolean {
    const bytes = byteLength(chunk);
    // Count the separator between chunks too, or many tiny chunks would make a request much larger than estimated.
    const length = bytes + 1;
    let record = this.#open.get(part);
    if (record && record.length + length > RECORD_LEN_MAX) record = undefined;
    const storedLength = bytes + CHUNK_FRAMING + (record ? 0 : byteLength(part) + RECORD_FRAMING);
    if (storedLength > this.#lengthLeft || (!record && !this.#recordsLeft)) return false;
    if (!record) {
      record = { output: { part, begin: !this.#begun.has(part), chunks: [] }, length: 0, emitters: new Set() };
      this.#records.push(record);
      this.#open.set(part, record);
      this.#recordsLeft--;
    }
    const isShared = this.#begun.has(part) && this.#begun.get(part) !== emitter;
    this.#begun.set(part, isShared ? undefined : emitter);
    record.output.chunks.push(chunk);
    record.emitters.add(emitter);
    record.length += length;
    this.#length += length;
    this.#lengthLeft -= storedLength;
    return true;
  }

  /** Restarts the output parts to which only this step has emitted, so that its next chunks replace their content. */
  restart(step: string): void {
    for (const [part, emitter] of this.#begun) {
      if (emitter !== step) continue;
      this.#begun.delete(part);
      this.#open.delete(part);
      this.#halves.delete(part);
    }
  }

  /** Removes the oldest record if `fits` accepts its length. */
  take(fits: (length: number) => boolean): BufferedRecord | undefined {
    const [record] = this.#records;
    if (!record || !fits(record.length)) return undefined;
    this.#records.shift();
    this.#length -= record.length;
    if (this.#open.get(record.output.part) === record) this.#open.delete(record.output.part);
    return record;
  }

  /** Removes all records, and returns them. */
  clear(): BufferedRecord[] {
    this.#open.clear();
    this.#length = 0;
    return this.#records.splice(0);
  }
}
