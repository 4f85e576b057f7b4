// Writes the entries and the output of one delivery in order, with one request under way.
//
// Invariants: a step log entry is never sent before output that was emitted earlier. If output is dropped, the step or
// handler that emitted it gets an error, either from `emit` or when it ends.

import { asError, OutputTooLarge, StepRefused } from "../errors.js";
import { after, Condition, Deferred } from "../transport/async.js";
import type { NewStep, Refusal } from "../transport/wire.js";
import { byteLength } from "../values/codec.js";
import {
  type BufferedRecord,
  type Emitter,
  OUTPUT_LEN_MAX,
  OUTPUT_RECORDS_MAX,
  OutputBuffer,
} from "./output-buffer.js";
import type { StepLog } from "./replay.js";
import type { StepHost } from "./store.js";

/** The minimum interval between requests that carry task output but no step log entry. */
const OUTPUT_INTERVAL_MS = 50;
/**
 * The size limit of a request. It is below the broker's limit on an entry, and the 1 MiB that nginx accepts by default.
 */
export const REQUEST_LEN_MAX = 900_000;
const REQUEST_ENTRIES_MAX = 256;
const OUTPUT_IS_FULL: Refusal = {
  type: "OutputTooLarge",
  message: `the task's output would exceed ${OUTPUT_RECORDS_MAX} records or ${OUTPUT_LEN_MAX >> 20} MiB`,
};

interface WaitingStep {
  step: NewStep;
  length: number;
  written: Deferred<undefined>;
}

export class StepWriter {
  /**
   * Set once a write to the step log has failed but may have been stored. The index of the next entry is then unknown.
   */
  failure: Error | undefined;
  hasRecorded = false;
  /** Settles once all entries that were handed in so far are stored or refused. */
  lastWrite: Promise<undefined> | undefined;
  readonly #steps: WaitingStep[] = [];
  readonly #output = new OutputBuffer();
  readonly #changed = new Condition();
  #outputIndex = 0;
  /**
   * The first refusal of output. Once it is set, `emit` accepts no chunk, so that no reader gets output with a hole.
   */
  #outputError: Error | undefined;
  /**
   * The steps whose output was dropped after a refusal by the broker; `undefined` stands for the handler itself.
   * `#informed` has the steps to which `emit` has already thrown the error.
   */
  readonly #dropped = new Set<Emitter>();
  readonly #informed = new Set<Emitter>();
  #outputDueAt = 0;
  #cancelTimer: (() => void) | undefined;
  #isSending = false;
  #isFlushing = false;

  constructor(
    private readonly host: StepHost,
    private readonly log: StepLog,
    private readonly isWorkflow: () => boolean,
  ) {}

  /**
   * Appends an entry to the step log, and resolves once it is durable. Throws `StepRefused`, or the error for output of
   * the step that was dropped unnoticed.
   */
  record(step: NewStep): Promise<undefined> {
    const written = new Deferred<undefined>();
    this.#steps.push({ step, length: byteLength(JSON.stringify(step)), written });
    void this.#drain();
    return (this.lastWrite = written.promise);
  }

  /** Buffers a chunk at once, and then waits while the buffer is full. */
  async emit(part: string, chunk: string, emitter: Emitter): Promise<void> {
    if (this.failure) throw this.failure;
    if (this.#outputError || !this.#output.add(part, chunk, emitter)) {
      this.#informed.add(emitter);
      throw this.#endOutput(part, OUTPUT_IS_FULL);
    }
    void this.#drain();
    if (this.host.simulation) await this.#flush();
    else await this.#changed.until(() => !this.#output.isFull);
  }

  /** Makes the output of a step's retry replace what its previous try has emitted. */
  restartOutput(step: string): void {
    this.#output.restart(step);
  }

  /** Sends all output of a handler that has ended. */
  finish(): Promise<void> {
    if (!this.#outputError) this.#output.releaseHalves();
    return this.#flush();
  }

  /** Sends the buffered output now, and turns off the batching delay for later output. */
  async #flush(): Promise<void> {
    this.#isFlushing = true;
    void this.#drain();
    await this.#changed.until(() => !this.#isSending);
  }

  /**
   * Returns an error if output chunks of `emitter` were dropped and `emit` has not reported that. Flush the output
   * first.
   */
  unreportedLoss(emitter: Emitter): Error | undefined {
    return this.#dropped.has(emitter) && !this.#informed.has(emitter) ? this.#outputError : undefined;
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
    const outputs: BufferedRecord[] = [];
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

  async #send(outputs: BufferedRecord[], waiting: WaitingStep[]): Promise<void> {
    const steps = this.#dropped.size ? waiting.filter((step) => !this.#failsForItsOutput(step)) : waiting;
    if (!outputs.length && !steps.length) return;
    const record = steps.map(({ step }, offset) => ({ ...step, index: this.log.nextIndex + offset }));
    const kept = this.isWorkflow() && { is_workflow: true };
    const refusal = await this.host.append({
      emit: outputs.map(({ output }, offset) => ({ ...output, ...kept, index: this.#outputIndex + offset })),
      record,
    });
    if (!refusal) {
      this.#outputIndex += outputs.length;
      this.hasRecorded ||= record.length > 0;
      for (const step of record) this.log.addWritten(step);
      for (const { written } of steps) written.resolve(undefined);
    } else if (outputs.length + steps.length > 1) {
      // Send the entries again one by one, because a refusal does not say which of them has caused it.
      for (const output of outputs) {
        if (this.#dropped.size) this.#drop([output]);
        else await this.#send([output], []);
      }
      for (const step of steps) await this.#send([], [step]);
    } else {
      for (const record of outputs) {
        this.#endOutput(record.output.part, refusal);
        this.#drop([record, ...this.#output.clear()]);
      }
      for (const { step, written } of steps) written.reject(new StepRefused(step.name, refusal.type, refusal.message));
    }
  }

  #failsForItsOutput({ step, written }: WaitingStep): boolean {
    const loss = step.tag === "step" && !step.is_failure && this.unreportedLoss(step.name);
    if (loss) written.reject(loss);
    return !!loss;
  }

  #drop(records: BufferedRecord[]): void {
    for (const { emitters } of records) for (const emitter of emitters) this.#dropped.add(emitter);
  }

  /** Stops all further output of the task, and returns the error of the first refusal. */
  #endOutput(part: string, { type, message }: Refusal): Error {
    if (this.#outputError) return this.#outputError;
    this.#outputError =
      type === "OutputTooLarge"
        ? new OutputTooLarge(`the output of part ${JSON.stringify(part)} was refused: ${message}`)
        : new StepRefused(part, type, message);
    this.host.warn(`the task can emit no further output: ${JSON.stringify(this.#outputError.message)}`);
    return this.#outputError;
  }
}
