// The durable calls of a context: steps, sleeps, waits, children and output.

import { type CurrentStep, currentStep, runAsStep } from "../current.js";
import {
  asError,
  ChildFailed,
  InvalidPayload,
  isPermanent,
  LeaseLost,
  OutputTooLarge,
  StepFailed,
  StepRefused,
  type TaskError,
  WaitTimeout,
} from "../errors.js";
import { storedError } from "../task.js";
import type { Content, Indexed, LogEntry, NewMessage, NewStep } from "../transport/wire.js";
import {
  byteLength,
  bytesOf,
  convert,
  type DataType,
  decodeEntry,
  encode,
  exceeds,
  JSON_TYPE,
} from "../values/codec.js";
import { type Duration, millis } from "../values/duration.js";
import type { IntegerReader } from "../values/json.js";
import { checkNames, checkText, type Optional } from "../values/options.js";
import { failureOf, reasonOf } from "../workers/outcome.js";
import type { StepRun } from "./branches.js";
import { REQUEST_LEN_MAX } from "./log.js";
import { RECORD_LEN_MAX } from "./output-buffer.js";
import { fieldsOf, SPAWN_CHILDREN_MAX, StepNames, type Tag, type WaitEnd } from "./replay.js";

/** Leaves room for the numbers that are appended to a name. */
const NAME_LEN_MAX = 200;
const PART_LEN_MAX = 256;
const VALUE_LEN_MAX = 1 << 20;
const SUBMIT_WITH_ACK = "submit_with_ack";

/** A task that `spawn` has started, and that returns an `R`. Pass it to `join`. */
export interface Child<R = unknown> {
  /** The name of the entry that has spawned it. */
  readonly name: string;
  /** Its place in that entry, from 0. */
  readonly number: number;
  /** Only for the compiler. */
  readonly "~result"?: [R];
}

export interface Signal<V = unknown, Name extends string = string> {
  name: Name;
  value: V;
}

export type StepOptions<R = unknown> = Optional<{ resultType: DataType<R> }>;
export type WaitOptions<V = unknown> = Optional<{ timeout: Duration; valueType: DataType<V> }>;
export type JoinOptions<R = unknown> = Optional<{ returnErrors: boolean; resultType: DataType<R> }>;

/** Encodes the children from an index on. */
type ChildEncoder = (from: number) => Promise<NewMessage[]>;

/** @internal */
export class Steps {
  readonly names = new StepNames();
  /** The tags and names of the calls under way. */
  readonly #inUse = new Set<string>();
  readonly #recordedJoins = new Map<string, Promise<void>>();
  readonly #withAck = new Map<string, NewMessage[]>();
  /** The first step that has failed without a record. */
  #unrecorded: string | undefined;
  #hasFinished = false;

  constructor(
    readonly run: StepRun,
    private readonly readInteger: IntegerReader,
  ) {}

  /** The numbered name of the step whose function is running here. */
  get current(): string | undefined {
    const step = currentStep();
    return step?.owner === this && step.isRunning ? step.name : undefined;
  }

  step<R>(name: string, fn: () => unknown, options: StepOptions<R>): Promise<R> {
    checkNames(options, ["resultType"]);
    if (typeof fn !== "function") throw new TypeError("a step takes a function: write ctx.step(name, () => ...)");
    return this.#named("step", name, async (step) => {
      const found = this.run.log.find("step", step);
      const { entry, cause } = found ? { entry: found, cause: undefined } : await this.#execute(step, fn);
      await this.run.takeTurn(step, this.run.log.endOf("step", step));
      if (!entry.is_failure) return this.#typed(step, entry.value, options.resultType);
      // The first run gets the same class as a replay, so that both take the same branch.
      const { type, message } = fieldsOf(entry);
      throw new StepFailed(step, String(type), String(message), cause);
    });
  }

  sleep(name: string, duration: Duration): Promise<void> {
    const ms = millis(duration);
    const { log } = this.run;
    return this.#named("sleep", name, async (step) => {
      if (!log.find("sleep", step)) await this.run.record({ tag: "sleep", name: step, value: encode({ ms }) });
      await this.run.until(() => log.decideSleep(step));
      await this.run.takeTurnAfterSleep(step);
    });
  }

  /** Returns what `pick` makes of the signal, or the default. */
  wait<V>(
    names: readonly string[],
    options: WaitOptions<V> & { default?: unknown },
    pick: (signal: Signal<V>) => unknown,
  ): Promise<unknown> {
    checkNames(options, ["timeout", "default", "valueType"]);
    if (typeof names === "string" || !names.length) throw new TypeError("`waitAny` takes an array of signal names");
    const signals = [...new Set(names)];
    for (const signal of signals) checkName(signal);
    const ms = options.timeout === undefined ? undefined : millis(options.timeout);
    return this.#named("wait", [...signals].sort(byCodePoints).join("|"), async (step) => {
      const found = this.run.log.find("wait", step);
      const end = found ? (fieldsOf(found) as WaitEnd) : await this.#awaitSignal(step, signals, ms, options.valueType);
      if (!found) await this.#recordWait(step, end, "default" in options);
      await this.run.takeTurn(step, this.run.log.endOf("wait", step));
      if (!("signal" in end)) {
        if ("default" in options) return options.default;
        throw new WaitTimeout(step);
      }
      const value = this.#typed(step, this.run.log.signal(end.signal, end.number)?.value, options.valueType);
      return pick({ name: end.signal, value });
    });
  }

  /** Records the children that the log does not have yet, in as many entries as they need. */
  spawn(name: string, topic: string, count: number, encodeFrom: ChildEncoder): Promise<Child[]> {
    return this.#named("spawn", name, async (step) => {
      if (count > 1 && !this.run.log.find("spawn", step)) this.#checkRoom(step, count);
      const children: Child[] = [];
      let batches: NewMessage[][] | undefined;
      for (let part = 1; ; part++) {
        const entry = part === 1 ? step : `${step}/${part}`;
        let size = this.run.log.find("spawn", entry)?.count;
        if (size === undefined && children.length >= count) break;
        if (part > 1 && this.names.next("spawn", entry) !== entry)
          throw new StepRefused(step, "Invalid", `another spawn has the name ${JSON.stringify(entry)}`);
        if (size === undefined) {
          batches ??= split(await encodeFrom(children.length));
          const messages = batches.shift() ?? [];
          await this.run.record({ tag: "spawn", name: entry, spawn: { topic, messages } });
          size = messages.length;
        }
        for (let number = 0; number < size; number++) children.push({ name: entry, number });
      }
      await this.run.takeTurn(step, this.run.log.endOf("spawn", children.at(-1)?.name ?? step));
      return children;
    });
  }

  join(children: readonly Child[], options: JoinOptions): Promise<unknown[]> {
    checkNames(options, ["returnErrors", "resultType"]);
    if (!children.every(isChild)) throw new TypeError("`join` takes what `spawn` or `spawnMany` has resolved to");
    const { log } = this.run;
    return this.#call(children[0]?.name ?? "join", async () => {
      const unknown = children.find(({ name, number }) => !(number < (log.find("spawn", name)?.count ?? 0)));
      if (unknown) throw new StepRefused(unknown.name, "Invalid", "this task has not spawned that child");
      const outcomes = await this.run.until(() => log.decideJoin(children));
      const failures = outcomes.map(failureOfChild);
      const first = failures.find((failure) => failure);
      if (first) await this.#recordJoin(first);
      await this.run.takeTurn(children[0]?.name ?? "join", log.endOfJoin(outcomes, first?.step));
      if (first && !options.returnErrors) throw first;
      return outcomes.map(({ name, value }, index) => failures[index] ?? this.#typed(name, value, options.resultType));
    });
  }

  submitWithAck(topic: string, encodeFrom: ChildEncoder): Promise<void> {
    return this.#call(SUBMIT_WITH_ACK, async () => {
      const encoded = await encodeFrom(0);
      const messages = this.#withAck.get(topic) ?? [];
      messages.push(...encoded);
      this.#withAck.set(topic, messages);
    });
  }

  /** Returns the entries that are to be stored with the ack. */
  entriesWithAck(): Indexed<NewStep>[] {
    return [...this.#withAck]
      .flatMap(([topic, all]) => split(all).map((messages) => ({ topic, messages })))
      .map((spawn, offset) => ({
        index: this.run.log.nextIndex + offset,
        tag: "submit",
        name: SUBMIT_WITH_ACK,
        spawn,
      }));
  }

  emit(chunk: unknown, options: Optional<{ part: string }>): Promise<void> {
    checkNames(options, ["part"]);
    if (this.#hasFinished) throw new LeaseLost("the attempt has ended, so it cannot emit");
    const emitter = this.current;
    const part = (options.part ?? emitter) || "main";
    checkText("part", part);
    if (byteLength(part) > PART_LEN_MAX)
      throw new StepRefused(part, "Invalid", `the name of a part has at most ${PART_LEN_MAX} bytes`);
    const { text } = encode(chunk);
    if (text === undefined) throw new TypeError("a chunk is a JSON value; encode bytes as text");
    if (exceeds({ text }, RECORD_LEN_MAX))
      throw new OutputTooLarge(`a chunk of part ${JSON.stringify(part)} has more than ${RECORD_LEN_MAX} bytes`);
    return this.run.writer.emit(part, text, emitter);
  }

  async finish(): Promise<void> {
    try {
      await this.run.finish();
    } finally {
      this.#hasFinished = true;
    }
  }

  /** Call it when the task waits. */
  warnOfCaughtError(): void {
    if (this.#unrecorded === undefined) return;
    this.run.host.warn(
      `caught an unrecorded error of step ${JSON.stringify(this.#unrecorded)}, which runs again at each delivery; ` +
        "catch it inside the step",
    );
  }

  /** Throws inside a step, whose function a replay does not run. */
  checkOutsideStep(name: string): void {
    const outer = this.current;
    if (outer === undefined) return;
    throw new StepRefused(name, "Invalid", `it is inside step ${JSON.stringify(outer)}; call it from the handler`);
  }

  #call<T>(name: string, work: () => Promise<T>): Promise<T> {
    this.checkOutsideStep(name);
    return this.run.call(name, work);
  }

  async #named<T>(tag: Tag, name: string, work: (numbered: string) => Promise<T>): Promise<T> {
    checkName(name);
    this.checkOutsideStep(name);
    const key = `${tag} ${name}`;
    // Their numbers would depend on timing.
    if (this.#inUse.has(key))
      throw new StepRefused(name, "Invalid", "two calls use it at the same time; give each a name");
    const numbered = this.names.next(tag, name);
    this.#inUse.add(key);
    try {
      return await this.run.call(numbered, () => work(numbered));
    } finally {
      this.#inUse.delete(key);
    }
  }

  #typed<R>(step: string, value: Content | undefined, type: DataType<R> | undefined): R {
    try {
      return convert(decodeEntry(value, this.readInteger), type);
    } catch (error) {
      throw new InvalidPayload(`step ${JSON.stringify(step)}: ${asError(error).message}`, {
        cause: asError(error).cause,
      });
    }
  }

  async #execute(name: string, fn: () => unknown): Promise<{ entry: NewStep; cause: unknown }> {
    const step: CurrentStep = { owner: this, name, isRunning: true };
    const began = performance.now();
    let stored: Pick<NewStep, "value" | "is_failure">;
    let cause: unknown;
    try {
      stored = storedValue(await runAsStep(step, fn));
    } catch (error) {
      if (!isPermanent(error)) {
        this.#unrecorded ??= name;
        throw error;
      }
      stored = storedFailure(failureOf(error));
      cause = error;
    } finally {
      step.isRunning = false;
    }
    const entry = { tag: "step", name, ...stored, ran_ms: Math.round(performance.now() - began) };
    try {
      await this.run.record(entry);
      return { entry, cause };
    } catch (error) {
      if (error !== this.run.writer.unreportedLoss(name)) throw error;
      // The step has had its effects, so a handler that catches the error must not run it again.
      const failed = { ...entry, ...storedFailure(failureOf(error)) };
      await this.run.record(failed);
      return { entry: failed, cause: error };
    }
  }

  /** The broker would refuse only the last entries of a large fan-out, after the children of the others have started. */
  #checkRoom(step: string, children: number): void {
    const room = this.run.log.roomForChildren();
    if (children <= room) return;
    const advice = "give each child several items, or let children spawn the rest";
    throw new StepRefused(step, "StepLogFull", `the log has room for ${room} children, not ${children}; ${advice}`);
  }

  /** Skips signals that do not fit. Once recorded, one would fail the task and each of its retries. */
  async #awaitSignal(
    step: string,
    signals: string[],
    ms: number | undefined,
    type: DataType<unknown> | undefined,
  ): Promise<WaitEnd> {
    for (;;) {
      const end = await this.#awaitAnyValue(step, signals, ms);
      if (!("signal" in end)) return end;
      try {
        convert(decodeEntry(this.run.log.signal(end.signal, end.number)?.value, this.readInteger), type);
        return end;
      } catch (error) {
        const reason = asError(error).message;
        this.run.host.warn(`skips a signal ${JSON.stringify(end.signal)} that does not fit its type: ${reason}`);
      }
    }
  }

  async #awaitAnyValue(step: string, signals: string[], ms: number | undefined): Promise<WaitEnd> {
    const { log } = this.run;
    const decide = () => log.decideWait(step, signals);
    const early = decide();
    if (early.need && ms !== undefined && !log.find("timer", step))
      await this.run.record({ tag: "timer", name: step, value: encode({ ms }) });
    return early.need ? this.run.until(decide) : early.value;
  }

  async #recordWait(step: string, end: WaitEnd, hasDefault: boolean): Promise<void> {
    if ("signal" in end || hasDefault) return this.run.record({ tag: "wait", name: step, value: encode(end) });
    // A retry of the task cuts its log at the failure. It keeps this entry, which voids the timer, and waits again.
    await this.run.writer.record({ tag: "timer", name: step, value: encode({ expired: true }) });
    const value = encode({ ...end, type: "WaitTimeout", message: new WaitTimeout(step).message });
    await this.run.record({ tag: "wait", name: step, value, is_failure: true });
  }

  /** Marks where a retry of the task cuts the log, so that it sees a retry of the child. */
  async #recordJoin({ step, cause }: ChildFailed): Promise<void> {
    if (this.run.log.find("join", step)) return;
    const recorded = this.#recordedJoins.get(step);
    const recording = recorded ?? this.run.writer.record({ tag: "join", name: step, ...storedFailure(cause) });
    this.#recordedJoins.set(step, recording);
    await recording;
  }
}

function checkName(name: string): void {
  checkText("the name of a step or a signal", name);
  if (!name || byteLength(name) > NAME_LEN_MAX)
    throw new StepRefused(name, "Invalid", `a name has 1 to ${NAME_LEN_MAX} bytes`);
}

function isChild(value: unknown): boolean {
  const { name, number } = Object(value) as Partial<Child>;
  return typeof name === "string" && Number.isInteger(number) && Number(number) >= 0;
}

/** Sorts as Python does. `sort` alone compares UTF-16 units. */
function byCodePoints(a: string, b: string): number {
  const hex = (text: string) => Array.from(bytesOf({ text }), (byte) => byte.toString(16).padStart(2, "0")).join("");
  return hex(a) < hex(b) ? -1 : 1;
}

/** A value that cannot be stored becomes a failure, because the step has had its effects and must not run again. */
function storedValue(result: unknown): Pick<NewStep, "value" | "is_failure"> {
  try {
    const value = encode(result);
    if (!exceeds(value, VALUE_LEN_MAX)) return { value };
    const message = `its value has more than ${VALUE_LEN_MAX} bytes; return a reference`;
    return storedFailure({ type: "StepTooLarge", message });
  } catch (error) {
    return storedFailure({
      type: "InvalidPayload",
      message: `its value cannot be encoded: ${failureOf(error).message}`,
    });
  }
}

function storedFailure({ type, message }: Omit<TaskError, "traceback">): Pick<NewStep, "value" | "is_failure"> {
  return { value: { text: JSON.stringify({ type, message }), content_type: JSON_TYPE }, is_failure: true };
}

function failureOfChild({ name, child = 0, task = "", state = "", error, value }: LogEntry): ChildFailed | undefined {
  const given = state === "done" ? storedError(value) : (error ?? { type: "", message: "", traceback: "" });
  if (!given) return undefined;
  const cause = { type: given.type, message: given.message, traceback: given.traceback };
  const reason = reasonOf(cause);
  const subject = `child ${child} of ${JSON.stringify(name)}${task && ` (${task})`}`;
  return new ChildFailed(`${subject} ended as ${state}${reason && `: ${reason}`}`, name, task, state, cause);
}

/** Divides children among entries. One that is too large stays alone, for the broker to judge. */
function split(messages: NewMessage[]): NewMessage[][] {
  const batches: NewMessage[][] = [];
  let total = 0;
  for (const message of messages) {
    const length = byteLength(JSON.stringify(message));
    const batch = batches.at(-1);
    if (batch && batch.length < SPAWN_CHILDREN_MAX && total + length <= REQUEST_LEN_MAX) {
      batch.push(message);
      total += length;
    } else {
      batches.push([message]);
      total = length;
    }
  }
  return batches;
}
