// The broker's side of one task in a unit test: its step log, its output, and what it waits for.

import type { Parked } from "../errors.js";
import type { Entries, Indexed, LogEntry, LogPage, NewStep, Refusal } from "../transport/wire.js";
import { bytesOf, exceeds } from "../values/codec.js";
import { valueLenMax } from "../values/sizes.js";
import { questionIn, type RecordedQuestion } from "./questions.js";
import { StepLog } from "./replay.js";
import { ENTRIES_MAX, LOG_LEN_MAX } from "./usage.js";

export class SimulatedTask {
  readonly entries: LogEntry[] = [];
  /** The emitted chunks as JSON texts, by output part. */
  readonly output = new Map<string, string[]>();
  /** The number of log entries that the handler has written. */
  recorded = 0;
  /** The number of attempts that do not count against the retry limit, because a later attempt has recorded a step. */
  retryBase = 0;
  /** The simulated time at which the task can run again, or `Infinity` while it waits without a timeout. */
  readyAt = 0;
  onQuestion: ((question: RecordedQuestion) => void) | undefined;
  /** The number of log entries that are reserved for the confirmations of spawns and the outcomes of children. */
  #reserved = 0;
  #valuesLen = 0;
  #missingOutcomes = 0;
  #isWaiting = false;

  constructor(private readonly clock: { readonly now: number }) {}

  get isJoining(): boolean {
    return this.#isWaiting && this.#missingOutcomes < Infinity;
  }

  /** Loads the exported step log of a real task, so that the test resumes from it. */
  load(entries: readonly LogEntry[]): void {
    for (const entry of entries) {
      this.entries.push(entry);
      if (entry.kind === "step" || entry.kind === "spawn") this.recorded++;
      if (entry.kind === "spawn") this.#reserved += 1 + (entry.count ?? 0);
      if (entry.kind === "spawned" || entry.kind === "outcome") this.#reserved--;
    }
  }

  read(after: number): LogPage {
    return { entries: this.entries.slice(after), len: this.entries.length, now: this.clock.now, is_expired: false };
  }

  /** Appends for a worker, within the broker's limits on the size and the number of entries. */
  append({ emit, record }: Entries, attempt: number): Refusal | undefined {
    const refusal = this.#refusalOf(record);
    if (refusal) return refusal;
    for (const { part, begin, chunks } of emit) {
      const earlier = begin ? [] : (this.output.get(part) ?? []);
      for (const chunk of chunks) earlier.push(chunk);
      this.output.set(part, earlier);
    }
    for (const { spawn, is_failure = false, ...step } of record) {
      const children = spawn && { topic: spawn.topic, count: spawn.messages.length, ...(spawn.on && { on: spawn.on }) };
      const isSpawn = spawn && !spawn.on && !spawn.is_successor;
      this.add({ ...step, kind: isSpawn ? "spawn" : "step", is_failure, attempt, ...children });
      this.#reserved += isSpawn ? 1 + spawn.messages.length : 0;
      this.recorded++;
      const question = questionIn(step);
      if (question) this.onQuestion?.(question);
      // Each new entry resets the task's retry count, except `failed`, after which the task fails permanently.
      if (step.tag !== "failed") this.retryBase = attempt - 1;
    }
    return undefined;
  }

  add(entry: Omit<LogEntry, "position" | "at">): void {
    this.entries.push({ ...entry, position: this.entries.length + 1, at: this.clock.now });
    this.#valuesLen += bytesOf(entry.value ?? {}).length;
    if (entry.kind === "spawned" || entry.kind === "outcome") this.#reserved--;
    this.#wakeFor(entry);
  }

  /**
   * Returns the unconsumed signals, which a successor task inherits. `withAck` are the log entries that will be stored
   * with this task's ack.
   */
  untakenSignals(withAck: readonly NewStep[]): LogEntry[] {
    const log = new StepLog();
    log.addPage(this.read(0));
    for (const { tag, name } of [...this.entries, ...withAck]) if (tag === "unwait") log.giveBackSignals(name);
    return log.untakenSignals();
  }

  /**
   * Parks the task until its wait can end. After `ctx.park`, which sets no `wait`, the task stays parked, because only
   * a client's answer could resume it.
   */
  park({ wait, timeoutMs }: Parked): void {
    this.readyAt = wait && timeoutMs ? this.clock.now + timeoutMs : Infinity;
    this.#isWaiting = !!wait;
    this.#missingOutcomes = wait?.outcomes || Infinity;
    for (const entry of this.entries.slice(wait?.seen)) this.#wakeFor(entry);
  }

  #wakeFor({ kind }: Pick<LogEntry, "kind">): void {
    if (!this.#isWaiting) return;
    if (kind === "outcome") this.#missingOutcomes--;
    if (kind !== "signal" && this.#missingOutcomes) return;
    this.#isWaiting = false;
    this.readyAt = this.clock.now;
  }

  #refusalOf(steps: Indexed<NewStep>[]): Refusal | undefined {
    const needed = steps.reduce((sum, { spawn }) => sum + (spawn ? 2 + spawn.messages.length : 1), 0);
    if (needed && this.entries.length + this.#reserved + needed > ENTRIES_MAX)
      return { type: "StepLogFull", message: `a step log has at most ${ENTRIES_MAX} entries` };
    const valuesLen = steps.reduce((sum, { value }) => sum + bytesOf(value ?? {}).length, this.#valuesLen);
    if (needed && valuesLen > LOG_LEN_MAX)
      return { type: "StepLogFull", message: `a step log has at most ${LOG_LEN_MAX} bytes` };
    for (const { spawn } of steps) {
      const lenMax = valueLenMax(!!spawn?.is_successor);
      if (spawn?.messages.some((message) => exceeds(message, lenMax)))
        return { type: "StepTooLarge", message: `an entry has at most ${lenMax} bytes` };
    }
    return undefined;
  }
}
