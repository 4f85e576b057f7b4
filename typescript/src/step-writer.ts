// Writes the entries and the output of one delivery in order, with one request under way.
//
// Invariant: an entry is sent with or after all output that was emitted before it.

import { after, Condition, Deferred } from "./async.js";
import { byteLength } from "./codec.js";
import { asError, OutputTooLarge, StepRefused } from "./errors.js";
import { OutputBuffer } from "./output-buffer.js";
import type { StepLog } from "./replay.js";
import type { StepHost } from "./step-host.js";
import type { NewOutput, NewStep, Refusal } from "./wire.js";

/** The shortest interval between requests that have only output. */
const OUTPUT_INTERVAL_MS = 50;
/** Below the broker's limit on an entry, and the 1 MiB that nginx accepts by default. */
export const REQUEST_LEN_MAX = 900_000;
const REQUEST_ENTRIES_MAX = 256;

interface WaitingStep {
  step: NewStep;
  length: number;
  written: Deferred<undefined>;
}

export class StepWriter {
  /** Set once a request has failed that may have been stored. The next index is unknown from then on. */
  failure: Error | undefined;
  hasRecorded = false;
  /** Settles once all entries that were handed in so far are stored or refused. */
  lastWrite: Promise<undefined> | undefined;
  readonly #steps: WaitingStep[] = [];
  readonly #output = new OutputBuffer();
  readonly #changed = new Condition();
  #outputIndex = 0;
  #outputError: Error | undefined;
  #outputDueAt = 0;
  #cancelTimer: (() => void) | undefined;
  #isSending = false;
  #isFlushing = false;

  constructor(
    private readonly host: StepHost,
    private readonly log: StepLog,
  ) {}

  /** Resolves once the entry is durable, and in the log. Throws `StepRefused`. */
  record(step: NewStep): Promise<undefined> {
    const written = new Deferred<undefined>();
    this.#steps.push({ step, length: byteLength(JSON.stringify(step)), written });
    void this.#drain();
    return (this.lastWrite = written.promise);
  }

  /** Buffers a chunk at once, and then waits while the buffer is full. */
  async emit(part: string, chunk: string): Promise<void> {
    const error = this.failure ?? this.#outputError;
    if (error) throw error;
    this.#output.add(part, chunk);
    void this.#drain();
    if (this.host.simulation) await this.flush();
    else await this.#changed.until(() => !this.#output.isFull);
  }

  /** Sends what is buffered, and all later output, without a delay. */
  async flush(): Promise<void> {
    this.#isFlushing = true;
    void this.#drain();
    await this.#changed.until(() => !this.#isSending);
  }

  async #drain(): Promise<void> {
    if (this.#isSending) return;
    this.#isSending = true;
    while (this.#steps.length || this.#isOutputDue()) {
      this.#cancelTimer?.();
      this.#cancelTimer = undefined;
      await this.#sendNext();
      this.#changed.notify();
    }
    this.#isSending = false;
    this.#changed.notify();
    if (this.#output.isEmpty) return;
    this.#cancelTimer ??= after(this.#outputDueAt - performance.now(), () => {
      this.#outputDueAt = 0;
      void this.#drain();
    });
  }

  #isOutputDue(): boolean {
    return !this.#output.isEmpty && (this.#isFlushing || this.#output.isFull || this.#outputDueAt <= performance.now());
  }

  async #sendNext(): Promise<void> {
    const outputs: NewOutput[] = [];
    const steps: WaitingStep[] = [];
    let total = 0;
    const fits = (length: number) => {
      const count = outputs.length + steps.length;
      total += length;
      return !count || (count < REQUEST_ENTRIES_MAX && total <= REQUEST_LEN_MAX);
    };
    for (let output; (output = this.#output.take(fits));) outputs.push(output);
    if (outputs.length) this.#outputDueAt = performance.now() + OUTPUT_INTERVAL_MS;
    while (this.#output.isEmpty && this.#steps[0] && fits(this.#steps[0].length))
      steps.push(...this.#steps.splice(0, 1));
    try {
      if (this.failure) throw this.failure;
      await this.#send(outputs, steps);
    } catch (error) {
      this.failure = asError(error);
      this.#output.clear();
      for (const { written } of steps) written.reject(error);
    }
  }

  async #send(outputs: NewOutput[], steps: WaitingStep[]): Promise<void> {
    const refusal = await this.host.append({
      emit: outputs.map((output, offset) => ({ ...output, index: this.#outputIndex + offset })),
      record: steps.map(({ step }, offset) => ({ ...step, index: this.log.nextIndex + offset })),
    });
    if (!refusal) {
      this.#outputIndex += outputs.length;
      for (const { step, written } of steps) {
        this.hasRecorded = true;
        this.log.addWritten(step);
        written.resolve(undefined);
      }
    } else if (outputs.length + steps.length > 1) {
      // A refusal does not say which entry has caused it.
      for (const output of outputs) if (!this.#outputError) await this.#send([output], []);
      for (const step of steps) await this.#send([], [step]);
    } else {
      for (const { part } of outputs) this.#dropOutput(part, refusal);
      for (const { step, written } of steps) written.reject(new StepRefused(step.name, refusal.type, refusal.message));
    }
  }

  /** Ends the delivery's output, so that no reader gets a part with a hole. */
  #dropOutput(part: string, { type, message }: Refusal): void {
    this.#outputError =
      type === "OutputTooLarge"
        ? new OutputTooLarge(`the output of part ${JSON.stringify(part)} was refused: ${message}`)
        : new StepRefused(part, type, message);
    this.#output.clear();
    this.host.warn(`the rest of the task's output is dropped: ${JSON.stringify(this.#outputError.message)}`);
  }
}
