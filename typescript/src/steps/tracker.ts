// What all durable calls share: their numbered names, the divergence check before they act, the flags of their log
// entries, and their cancellation.

import { currentContestant, currentStep } from "../current.js";
import { asError, causesOf, InvalidPayload, StepRefused } from "../errors.js";
import type { Content, NewStep } from "../transport/wire.js";
import { byteLength, convert, type DataType, decodeEntry, encode } from "../values/codec.js";
import type { IntegerReader } from "../values/json.js";
import { checkText } from "../values/options.js";
import type { StepRun } from "./branches.js";
import { Abandoned, type Call, never, throwIfCancelled } from "./call.js";
import { Branch, placesOf, register } from "./contest.js";
import { Doubts } from "./doubts.js";
import { asMisfit } from "./error-holds.js";
import { Gate } from "./gate.js";
import type { End } from "./path.js";
import { type ChildPlace, type Moment, StepNames, type Tag } from "./replay.js";
import { blockLoser, followRivals, isSurplus, wasCancelled } from "./rivals.js";
import { lengthOf } from "./usage.js";

/** The longest name of a step or a signal, in bytes. It leaves room for appended numbers, such as `#2`. */
export const NAME_LEN_MAX = 200;

type Work<T> = (call: Call) => Promise<T>;

interface SeenFailure {
  tag: string;
  name: string;
  callsBefore: number;
}

export class CallTracker {
  readonly names = new StepNames();
  /** The calls that have neither returned nor been cancelled. */
  readonly open = new Set<Call>();
  /** The call that has begun last. */
  latest: Call | undefined;
  hasRaced = false;
  highestMark = -1;
  /** The bytes of the recorded values that the handler has got. */
  receivedLength = 0;
  readonly #joins = new StepNames();
  readonly #gate: Gate;
  readonly #doubts: Doubts;
  /** The most recent durable call for each combination of kind and name. */
  readonly #byName = new Map<string, Call>();
  /**
   * The recorded failures that were thrown to the handler, each with the number of durable calls that had begun by
   * then.
   */
  readonly #failures = new Map<unknown, SeenFailure>();
  #calls = 0;
  #returns = 0;
  /** The number of step log entries up to the completion of the durable call that has returned most recently. */
  #returnedAt = 0;
  /** The highest `Call.sequence` among the calls that have a log entry. */
  #lastRecorded = 0;
  #callsBeforeEnd = Infinity;
  /** The lowest replay position (`Path.mark`) at which two calls have been open at the same time. */
  #forkMark = Infinity;
  /** Whether the handler has just resumed from its latest durable call, and has awaited no other I/O since. */
  #isContinuation = false;
  #hasWarnedOfRace = false;

  constructor(
    readonly run: StepRun,
    readonly readInteger: IntegerReader,
  ) {
    this.#gate = new Gate(run);
    this.#doubts = new Doubts(run);
  }

  /** The numbered name of the step whose function is running here. */
  get current(): string | undefined {
    const step = currentStep();
    return step?.owner === this && step.isRunning ? step.name : undefined;
  }

  /** The branch of a `ctx.race` in which the calling code is running, if any. */
  get currentBranch(): Branch | undefined {
    const contestant = currentContestant(this);
    return contestant instanceof Branch ? contestant : undefined;
  }

  /**
   * Throws if called from inside a step's function. A replay skips that function, so it must not make durable calls.
   */
  checkOutsideStep(name: string): void {
    const outer = this.current;
    if (outer === undefined) return;
    throw new StepRefused(name, "Invalid", `it is inside step ${JSON.stringify(outer)}; call it from the handler`);
  }

  /** Makes a durable call. Repeated uses of its name are numbered: `fetch`, `fetch#2`, and so on. */
  named<T>(tag: Tag, name: string, fingerprint: string, work: Work<T>, choose?: Call["chooseFingerprint"]): Promise<T> {
    checkName(name);
    this.checkOutsideStep(name);
    if (currentContestant(this)?.hasLost) return never();
    const key = `${tag} ${name}`;
    const previous = this.#byName.get(key);
    if (previous && this.open.has(previous)) this.#replace(previous, name);
    const call = this.#begin(tag, this.names.next(tag, name), fingerprint);
    call.label = `${tag} ${call.name}`;
    call.chooseFingerprint = choose;
    call.release = () => this.names.takeBack(tag, name, call.name);
    this.#byName.set(key, call);
    return this.#perform(call, work);
  }

  /** Makes a durable call whose name is not numbered, because it has no log entry for each use. */
  unnumbered<T>(tag: Tag, name: string, work: Work<T>): Promise<T> {
    this.checkOutsideStep(name);
    if (currentContestant(this)?.hasLost) return never();
    return this.#perform(this.#begin(tag, name, ""), work);
  }

  /**
   * Makes the durable call for a `ctx.join`. A join has no name, so race results identify it by the first child task
   * that it awaits.
   */
  join<T>(first: ChildPlace | undefined, work: Work<T>): Promise<T> {
    const name = first?.name ?? "join";
    this.checkOutsideStep(name);
    if (currentContestant(this)?.hasLost) return never();
    const child = first ? `${first.name}:${first.number}` : "";
    const numbered = this.#joins.next("join", child);
    const call = this.#begin("join", name, "");
    call.label = `join ${numbered}`;
    call.release = () => this.#joins.takeBack("join", child, numbered);
    return this.#perform(call, work);
  }

  /** Resolves once a call that has no recorded result has passed the divergence check, and may act. */
  async admit(call: Call): Promise<void> {
    if (call.sequence > this.#callsBeforeEnd) throw new Abandoned();
    // Let the handler's other branches finish their replay first. They may show that this call has already lost a
    // `ctx.race`, in which case it is cancelled before it acts.
    if (this.hasRaced) await this.run.takeTurnAfterReplay();
    await this.#gate.pass({ action: "run", call });
    throwIfCancelled(call);
    this.#doubts.warnBefore(call);
  }

  /**
   * Runs the divergence check when the handler returns or throws. Its remaining branches may still replay recorded
   * calls, but not make new ones.
   */
  async end(action: End): Promise<void> {
    const { run } = this;
    const move = { action, mark: run.log.path.mark };
    this.#callsBeforeEnd = this.#calls;
    if (run.owner.workflow() || run.host.dryRun) await run.call("handler", () => this.#gate.pass(move));
    else this.#gate.warnOf(move);
    if (action === "return") this.#doubts.warnBeforeReturn();
  }

  /** Builds the step log entry for `call`, by adding its name, fingerprint and flags to `fields`. */
  entryOf(call: Call, fields: Omit<NewStep, "name">): NewStep {
    this.#lastRecorded = Math.max(this.#lastRecorded, call.sequence);
    const entry: NewStep = { name: call.name, ...fields };
    if (call.fingerprint) entry.fingerprint = call.fingerprint;
    if (this.run.log.path.isInserted(call)) entry.is_inserted = true;
    return this.flagged(entry);
  }

  /** Sets `is_workflow` on a workflow's step log entry. */
  flagged(entry: NewStep): NewStep {
    if (this.run.owner.workflow()) entry.is_workflow = true;
    return entry;
  }

  record(call: Call, fields: Omit<NewStep, "name">): Promise<void> {
    return this.run.record(this.entryOf(call, fields));
  }

  /** Blocks a completed durable call until it is the next to return, in the order of the step log. */
  async takeTurn(call: Call, end: Moment): Promise<void> {
    await (call.branch ? followRivals(this.run, this.#gate, call, end) : this.run.takeTurn(call.name, end));
    // Check again whether the step log records this call as a race's loser, because it may have been passed to
    // `ctx.race` only after it began.
    if (call.branch) await blockLoser(this.run, call, wasCancelled);
    throwIfCancelled(call);
    this.#returns++;
    this.#returnedAt = end[0];
    this.run.log.path.frontier.returned(end);
    this.noteReturn(call);
  }

  /** Moves the replay position (`Path.mark`) to where the handler continues after this call. */
  noteReturn(call: Call): void {
    this.run.log.path.mark = this.run.log.path.markAfter(call);
    this.highestMark = Math.max(this.highestMark, this.run.log.path.mark);
    for (const { branch } of placesOf(call)) branch.mark = this.run.log.path.mark;
    if (!this.run.log.path.replayLength) return;
    this.#isContinuation = true;
    // Scheduled from a promise callback, `nextTick` runs after all other promise callbacks.
    process.nextTick(() => (this.#isContinuation = false));
  }

  /**
   * Cancels a call: frees its name and any signal that it has taken, and interrupts its wait or its running function.
   */
  cancel(call: Call, error: Error): void {
    if (!this.open.delete(call)) return;
    register(call, "ended");
    call.cancellation = error;
    call.cancelledAt = this.#returnedAt;
    // Release the signals of a cancelled `ctx.wait`. The exception is a wait that a losing race branch reached only in
    // this replay: signals recorded under its name belong to the next wait, which takes over that name.
    if (call.kind === "wait" && this.run.log.path.hasAsked(call)) this.run.log.giveBackSignals(call.name);
    call.interrupt?.(error);
  }

  /** Notes that the handler gets `error` for the recorded failure with this tag and name. */
  noteFailure<E>(error: E, tag: Tag, name: string): E {
    this.#failures.set(error, { tag, name, callsBefore: this.#calls });
    return error;
  }

  /** Returns the recorded failure that `thrown`, or one of its causes, stands for. */
  failureBehind(thrown: unknown): SeenFailure | undefined {
    return causesOf(thrown).flatMap((error) => this.#failures.get(error) ?? [])[0];
  }

  /**
   * Returns the step log entry that records which failure has ended the task. The broker reads it when an operator
   * retries the task.
   */
  failedEntry(thrown: unknown): NewStep {
    const failure = this.failureBehind(thrown);
    const fields = failure ? { tag: failure.tag, is_continued: this.#lastRecorded > failure.callsBefore } : {};
    return this.flagged({ tag: "failed", name: failure?.name ?? "handler", value: encode(fields) });
  }

  /** Decodes a recorded value. */
  typed<R>(tag: Tag, step: string, value: Content | undefined, type: DataType<R> | undefined): R {
    this.receivedLength += lengthOf(value);
    try {
      return convert(decodeEntry(value, this.readInteger), type);
    } catch (error) {
      const { message, cause } = asError(error);
      this.run.host.dryRun?.misfit(tag, step, message);
      throw asMisfit(new InvalidPayload(`step ${JSON.stringify(step)}: ${message}`, { cause }));
    }
  }

  #begin(kind: Tag, name: string, fingerprint: string): Call {
    const { path } = this.run.log;
    const [oldest] = this.open;
    if (oldest) this.#forkMark = Math.min(this.#forkMark, oldest.mark);
    // If this branch has awaited non-durable I/O, other branches may have advanced the replay position meanwhile. In
    // that case, use the position at which the branches forked.
    const mark = this.#isContinuation ? path.mark : Math.min(path.mark, this.#forkMark);
    const call: Call = { kind, name, fingerprint, mark, sequence: ++this.#calls, returnsBefore: this.#returns };
    this.open.add(call);
    call.branch = this.currentBranch;
    call.branch?.onLoss(() => this.cancel(call, new Abandoned()));
    return (this.latest = call);
  }

  async #perform<T>(call: Call, work: Work<T>): Promise<T> {
    const { path } = this.run.log;
    register(call, "open");
    try {
      const value = await this.run.call(call.name, async () => {
        const mayHaveLost = call.branch && this.run.owner.hasLog;
        if (mayHaveLost) await this.#enterRaces(call);
        if (call.chooseFingerprint) call.fingerprint = call.chooseFingerprint(call);
        path.ask(call);
        if (path.hasEntries(call)) this.#lastRecorded = Math.max(this.#lastRecorded, call.sequence);
        if (mayHaveLost) await blockLoser(this.run, call, wasCancelled);
        return work(call);
      });
      throwIfCancelled(call);
      return value;
    } catch (thrown) {
      const error = call.cancellation ?? thrown;
      if (!(error instanceof Abandoned)) throw error;
    } finally {
      if (this.open.delete(call)) register(call, "ended");
    }
    return never();
  }

  /**
   * Keeps a race's losing branch from getting further in a replay than it originally did. Its extra call blocks until
   * it is cancelled, and then frees its name for the next call.
   */
  async #enterRaces(call: Call): Promise<void> {
    for (const { branch, label } of placesOf(call)) {
      if (label) branch.contest.identify(label);
    }
    try {
      await blockLoser(this.run, call, isSurplus);
    } catch (cancellation) {
      register(call, "removed");
      call.release?.();
      throw cancellation;
    }
  }

  /**
   * Refuses one of two concurrent durable calls with the same name, because their numbering would depend on timing. The
   * earlier call is refused if it may have lost a `Promise.race`, which then ignores the error.
   */
  #replace(previous: Call, name: string): void {
    const refusal = new StepRefused(name, "Invalid", "two calls use it at the same time; give each a name");
    const mayHaveLost = ["wait", "sleep"].includes(previous.kind) && previous.returnsBefore < this.#returns;
    if (!mayHaveLost || !this.run.owner.workflow()) throw refusal;
    this.cancel(previous, refusal);
    if (this.#hasWarnedOfRace) return;
    this.#hasWarnedOfRace = true;
    this.run.host.warn(
      `cancels an earlier ${previous.kind} ${JSON.stringify(name)}; use ctx.race, ` +
        "because a wait that has lost a Promise.race can still take a signal",
    );
  }
}

export function checkName(name: string): void {
  checkText("the name of a step or a signal", name);
  if (!name || byteLength(name) > NAME_LEN_MAX)
    throw new StepRefused(name, "Invalid", `a name has 1 to ${NAME_LEN_MAX} bytes`);
}
