// The calls that wait for a time or a signal.

import { asError, StepRefused, WaitTimeout } from "../errors.js";
import type { LogEntry } from "../transport/wire.js";
import { bytesOf, convert, type DataType, decodeEntry, encode } from "../values/codec.js";
import { type Duration, millis } from "../values/duration.js";
import { checkNames, type Optional } from "../values/options.js";
import { type Call, throwIfCancelled } from "./call.js";
import { warningOfSignalType } from "./lost-types.js";
import { isAnswer } from "./questions.js";
import { fieldsOf, type WaitEnd } from "./replay.js";
import { type CallTracker, checkName } from "./tracker.js";

export interface Signal<V = unknown, Name extends string = string> {
  name: Name;
  value: V;
}

export type WaitOptions<V = unknown> = Optional<{ timeout: Duration; valueType: DataType<V> }>;

/** @internal */
export class Waits {
  /** The number of sleeps and waits that the handler has begun. */
  begun = 0;

  constructor(private readonly calls: CallTracker) {}

  sleep(name: string, duration: Duration): Promise<void> {
    const ms = millis(duration);
    const { calls } = this;
    const { run } = calls;
    this.begun++;
    return calls.named("sleep", name, "", async (call) => {
      if (!run.log.find("sleep", call.name)) {
        await calls.admit(call);
        await calls.record(call, { tag: "sleep", value: encode({ ms }) });
      }
      await run.until(() => run.log.decideSleep(call.name), call);
      await calls.takeTurn(call, await run.endOfSleep(call.name));
    });
  }

  /** Waits for the signal `name`, and returns its value. On a timeout, returns the default if given. */
  valueOfSignal(name: string, options: WaitOptions & { default?: unknown }): Promise<unknown> {
    return this.wait([name], options, ({ value }) => {
      const warning = options.valueType ? undefined : warningOfSignalType(name, value, options.default);
      if (warning) this.calls.run.host.warn(warning);
      return value;
    });
  }

  /**
   * Waits for one of the signals `names`, and returns `pick(signal)`. On a timeout, returns the default if given. The
   * wait is named after its signals, unless it has a `name`.
   */
  wait<V>(
    names: readonly string[],
    options: WaitOptions<V> & { default?: unknown },
    pick: (signal: Signal<V>) => unknown,
    name?: string,
  ): Promise<unknown> {
    checkNames(options, ["timeout", "default", "valueType"]);
    if (typeof names === "string" || !names.length) throw new TypeError("`waitAny` takes an array of signal names");
    const signals = [...new Set(names)];
    for (const signal of signals) checkName(signal);
    const ms = options.timeout === undefined ? undefined : millis(options.timeout);
    const { calls } = this;
    const { log } = calls.run;
    this.begun++;
    return calls.named("wait", name ?? [...signals].sort(byCodePoints).join("|"), "", async (call) => {
      const found = log.find("wait", call.name);
      let end = found && (fieldsOf(found) as WaitEnd);
      // `ctx.race` picks its winner by when a wait's signal arrived or its timeout expired. A wait that older code
      // recorded outside a race is ranked by its position in the step log instead.
      if (!end || end.in_race) call.endedAt = () => log.endOfWait(call.name, signals, end);
      end ??= await this.#awaitSignal(call, signals, ms, options.valueType);
      if (!found) await this.#recordEnd(call, call.branch ? { ...end, in_race: true } : end, "default" in options);
      await calls.takeTurn(call, log.endOf("wait", call.name));
      if (!("signal" in end)) {
        if ("default" in options) return options.default;
        throw calls.noteFailure(new WaitTimeout(call.name), "wait", call.name);
      }
      const signal = log.signal(end.signal, end.number);
      const isUnreadable = signal && isAnswer(signal.name) && this.#misfitOf(signal, undefined) !== undefined;
      const value = calls.typed("wait", call.name, isUnreadable ? undefined : signal?.value, options.valueType);
      return pick({ name: end.signal, value });
    });
  }

  /**
   * Waits for a signal, and skips those that do not fit `type`. Once recorded, such a signal would fail the task and
   * each of its retries.
   */
  async #awaitSignal(
    call: Call,
    signals: string[],
    ms: number | undefined,
    type: DataType<unknown> | undefined,
  ): Promise<WaitEnd> {
    await this.calls.admit(call);
    for (;;) {
      const end = await this.#awaitAnyValue(call, signals, ms);
      if (!("signal" in end)) return end;
      const signal = this.calls.run.log.signal(end.signal, end.number);
      // A question gets only one answer, so it takes any.
      if (!signal || isAnswer(signal.name)) return end;
      const misfit = this.#misfitOf(signal, type);
      if (misfit !== undefined) await this.#skip(signal, end.number, misfit);
      else if (!this.#isReplaced(signal, end.number, type)) return end;
    }
  }

  #misfitOf(signal: LogEntry, type: DataType<unknown> | undefined): string | undefined {
    try {
      convert(decodeEntry(signal.value, this.calls.readInteger), type);
      return undefined;
    } catch (error) {
      return asError(error).message;
    }
  }

  async #skip(signal: LogEntry, number: number, reason: string): Promise<void> {
    const { log, host, writer } = this.calls.run;
    host.dryRun?.misfit("signal", signal.name, reason);
    host.warn(`skips a signal ${JSON.stringify(signal.name)} that does not fit its type: ${reason}`);
    const entry = log.skips.newEntry(signal, number);
    try {
      if (entry) await writer.record(this.calls.flagged(entry));
    } catch (error) {
      // A full log must not fail the task for a signal that it does not take.
      if (!(error instanceof StepRefused)) throw error;
    }
  }

  /** Returns whether a signal that fits was skipped before, and its sender has corrected it. Warns of either case. */
  #isReplaced(signal: LogEntry, number: number, type: DataType<unknown> | undefined): boolean {
    const { log, host } = this.calls.run;
    if (!log.skips.has(signal, number)) return false;
    const name = JSON.stringify(signal.name);
    const isReplaced = log.correctionsOf(signal.name, number).some((each) => this.#misfitOf(each, type) === undefined);
    if (isReplaced) host.warn(`skips a signal ${name} again, although it fits now: a later one replaces it`);
    else host.warn(`takes a signal ${name} that it has skipped before, since it fits its type now`);
    return isReplaced;
  }

  async #awaitAnyValue(call: Call, signals: string[], ms: number | undefined): Promise<WaitEnd> {
    throwIfCancelled(call);
    const { run } = this.calls;
    const decide = () => run.log.decideWait(call.name, signals);
    const early = decide();
    if (!early.need) return early.value;
    if (ms !== undefined && !run.log.find("timer", call.name))
      await this.calls.record(call, { tag: "timer", value: encode({ ms }) });
    else if (run.owner.workflow() && !run.log.find("begin", call.name) && !run.log.find("timer", call.name))
      await this.calls.record(call, { tag: "begin", value: encode({}) });
    return run.until(decide, call);
  }

  async #recordEnd(call: Call, end: WaitEnd, hasDefault: boolean): Promise<void> {
    const { calls } = this;
    if ("signal" in end || hasDefault) return calls.record(call, { tag: "wait", value: encode(end) });
    // Record the timer's expiry before the timeout error. A retry truncates the step log at the error, finds the old
    // timer marked as expired, and so waits again.
    await calls.run.writer.record(calls.entryOf(call, { tag: "timer", value: encode({ expired: true }) }));
    const value = encode({ ...end, type: "WaitTimeout", message: new WaitTimeout(call.name).message });
    await calls.record(call, { tag: "wait", value, is_failure: true });
  }
}

/** Sorts as Python does. `sort` alone compares UTF-16 units. */
function byCodePoints(a: string, b: string): number {
  const hex = (text: string) => Array.from(bytesOf({ text }), (byte) => byte.toString(16).padStart(2, "0")).join("");
  return hex(a) < hex(b) ? -1 : 1;
}
